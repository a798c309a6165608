//! Stage 1: what a round is given. That is the `inputs` from the engine and the application, with the `evidence` from
//! reports and measurements, and the `promoter`.

pub(crate) mod contact;
pub(crate) mod evidence;
pub(crate) mod hash;
pub(crate) mod inputs;
pub(crate) mod promoter;
pub(crate) mod reuse;
pub(crate) mod settings;
pub(crate) mod stored;
