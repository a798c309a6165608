//! On the alpha of openraft 0.10, the adapter supports every type configuration. The package in `stable/` replaces
//! this module, and shares the others.

pub(crate) use openraft10::RaftTypeConfig as TypeConfig;
