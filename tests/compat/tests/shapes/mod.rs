//! The public types that a program may put together or take apart by hand, as released programs do. A field or variant that
//! came, went or changed its type breaks them, and this does not compile then. Add what is new only where the type may grow:
//! where it is `#[non_exhaustive]`, and therefore not here.
#![allow(dead_code, clippy::too_many_arguments, reason = "nothing of this runs")]

/// Structs without names for their parts.
macro_rules! tuples {
    ($($name:ident $(($type:ty))?;)*) => {$(variant!($name, $name $(($type))?);)*};
}

/// Structs whose fields are all public.
macro_rules! structs {
    ($($name:ident $(<$life:lifetime>)? { $($field:ident: $type:ty),* $(,)? })*) => {$(
        const _: () = {
            fn make$(<$life>)?($($field: $type),*) -> $name$(<$life>)? {
                $name { $($field),* }
            }
        };
    )*};
}

/// Enums that are matched without a wildcard.
macro_rules! enums {
    ($($name:ident {
        $($variant:ident $({ $($field:ident: $type:ty),* })? $(($inner:ty))?),* $(,)?
    })*) => {$(
        const _: fn($name) = |value| match value {
            $($name::$variant { .. } => (),)*
        };
        $(variant!($name, $name::$variant $({ $($field: $type),* })? $(($inner))?);)*
    )*};
}

macro_rules! variant {
    ($name:ident, $($path:ident)::*) => {
        const _: fn() -> $name = || $($path)::*;
    };
    ($name:ident, $($path:ident)::* ($inner:ty)) => {
        const _: fn($inner) -> $name = $($path)::*;
    };
    ($name:ident, $($path:ident)::* { $($field:ident: $type:ty),* }) => {
        const _: () = {
            fn make($($field: $type),*) -> $name {
                $($path)::* { $($field),* }
            }
        };
    };
}

mod autopilot;
mod raft;
