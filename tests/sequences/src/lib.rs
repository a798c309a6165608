//! Plays every short sequence of ordinary events and random longer ones, and judges the cluster by what users were
//! promised. See `tests/README.md`.

mod cluster;
mod event;
#[cfg(feature = "servers")]
mod founding;
mod healing;
mod histories;
mod judge;
mod minimums;
mod model;
mod player;
mod promoter;
mod scaler;
mod search;
#[cfg(feature = "servers")]
mod servers;
mod setup;
mod summary;

pub use cluster::{Cluster, Reply, Report, Statements};
pub use event::{Event, Gap};
#[cfg(feature = "servers")]
pub use founding::play_formations;
pub use histories::Histories;
pub use model::Model;
pub use promoter::{Defect, TestPromoter};
pub use scaler::{Boot, Size};
pub use search::{Search, play};
#[cfg(feature = "servers")]
pub use servers::{Servers, ThroughFollower};
pub use setup::{Setup, Shape};
pub use summary::Summary;
