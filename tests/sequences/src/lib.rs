//! Plays every short sequence of ordinary events, and judges the cluster by what users were promised. See
//! `tests/README.md`.

mod cluster;
mod event;
mod healing;
mod judge;
mod model;
mod player;
mod promoter;
mod scaler;
mod search;
#[cfg(feature = "servers")]
mod servers;

pub use cluster::{Cluster, Reply, Report, Shape, Statements};
pub use event::{Event, Gap};
pub use model::Model;
pub use promoter::{Defect, TestPromoter};
pub use scaler::{Boot, Size};
pub use search::{Search, Summary, play};
#[cfg(feature = "servers")]
pub use servers::{Servers, ThroughFollower};
