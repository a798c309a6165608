//! The names of earlier releases. They keep compiling, and rustdoc does not show them.

pub(crate) mod control {
    #[doc(hidden)]
    #[deprecated = "renamed to `LedgerVersion`"]
    pub type Made = crate::machine::control::LedgerVersion;
    #[doc(hidden)]
    #[deprecated = "internal"]
    pub use crate::machine::control::encoding as codec;
}

pub(crate) mod ca {
    #[doc(hidden)]
    #[deprecated = "renamed to `IssuedFiles`"]
    pub type Made = crate::network::security::ca::IssuedFiles;
    #[doc(hidden)]
    #[deprecated = "renamed to `Subject`"]
    pub type Bearer = crate::network::security::ca::Subject;
}
