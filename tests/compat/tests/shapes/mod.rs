//! Pins the shapes (fields and variants) of the public types that released programs may construct or destructure.
//! Adding, removing or retyping a field or variant breaks those programs, and stops this module from compiling. Only
//! `#[non_exhaustive]` types may grow, so they are not listed here.
#![allow(dead_code, clippy::too_many_arguments, reason = "only compiled, never run")]

/// Tuple and unit structs.
macro_rules! tuples {
    ($($name:ident $(($type:ty))?;)*) => {$(variant!($name, $name $(($type))?);)*};
}

/// Structs whose fields are all public.
macro_rules! structs {
    ($($name:ident $(<$lifetime:lifetime>)? { $($field:ident: $type:ty),* $(,)? })*) => {$(
        const _: () = {
            fn make$(<$lifetime>)?($($field: $type),*) -> $name$(<$lifetime>)? {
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
