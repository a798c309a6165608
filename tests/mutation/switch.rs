//! Turns on the mutant whose number is in `MUTANT`, and appends those that a test reaches to the file `MUTANTS_REACHED`.
//! Only the scratch copy of the project depends on this crate.

#![feature(const_eval_select, core_intrinsics)]
#![allow(internal_features)]

use std::ffi::{CStr, c_char};
use std::fs::File;
use std::io::Write;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

static MUTANT: LazyLock<Option<u16>> = LazyLock::new(|| variable(c"MUTANT")?.parse().ok());
static LOG: LazyLock<Option<File>> =
    LazyLock::new(|| File::options().append(true).open(variable(c"MUTANTS_REACHED")?).ok());
static REACHED: [AtomicBool; 1 << 16] = [const { AtomicBool::new(false) }; _];

/// `std::env::var` allocates, and some tests count allocations.
fn variable(name: &CStr) -> Option<&'static str> {
    unsafe extern "C" {
        fn getenv(name: *const c_char) -> *const c_char;
    }
    // SAFETY: `getenv` returns null or a C string, and no test changes the environment.
    let value = unsafe { getenv(name.as_ptr()) };
    (!value.is_null()).then(|| unsafe { CStr::from_ptr(value) })?.to_str().ok()
}

/// Constant functions may call it too.
pub const fn on(mutant: u16) -> bool {
    const fn at_compile_time(_: u16) -> bool {
        false
    }
    fn at_run_time(mutant: u16) -> bool {
        if let Some(mut log) = LOG.as_ref()
            && !REACHED[usize::from(mutant)].swap(true, Relaxed)
        {
            log.write_all(&mutant.to_ne_bytes()).expect("cannot record the mutant");
        }
        *MUTANT == Some(mutant)
    }
    std::intrinsics::const_eval_select((mutant,), at_compile_time, at_run_time)
}

/// Hides an error or a `None` while the mutant is on.
pub fn unless_ignored<T>(mutant: u16, result: T) -> Option<T>
where
    T: Fallible,
{
    (!(result.has_failed() && on(mutant))).then_some(result)
}

pub trait Fallible {
    fn has_failed(&self) -> bool;
}

impl<T> Fallible for Option<T> {
    fn has_failed(&self) -> bool {
        self.is_none()
    }
}

impl<T, E> Fallible for Result<T, E> {
    fn has_failed(&self) -> bool {
        self.is_err()
    }
}

impl<B, C> Fallible for std::ops::ControlFlow<B, C> {
    fn has_failed(&self) -> bool {
        self.is_break()
    }
}
