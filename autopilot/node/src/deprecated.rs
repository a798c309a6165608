//! The names of earlier releases. They keep compiling, and rustdoc does not show them.

pub(crate) mod control {
    #[doc(hidden)]
    #[deprecated = "renamed to `LedgerVersion`"]
    pub use crate::control::LedgerVersion as Made;
    #[doc(hidden)]
    #[deprecated = "internal"]
    pub use crate::control::encoding as codec;
}

pub(crate) mod ca {
    #[doc(hidden)]
    #[deprecated = "renamed to `IssuedFiles`"]
    pub use crate::security::ca::IssuedFiles as Made;
    #[doc(hidden)]
    #[deprecated = "renamed to `Subject`"]
    pub use crate::security::ca::Subject as Bearer;
}
