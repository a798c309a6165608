//! Tests of `autopilot::testing`. A conformance suite gets a faulty promoter or engine, and must name the broken rule.

mod engines;
mod fixtures;
mod promoters;

use std::panic::{AssertUnwindSafe, catch_unwind};

#[track_caller]
fn assert_complains(expected: &str, suite: impl FnOnce()) {
    let panic = catch_unwind(AssertUnwindSafe(suite)).expect_err(expected);
    let text = panic.downcast_ref::<String>().map(String::as_str).or_else(|| panic.downcast_ref().copied());
    assert!(text.is_some_and(|text| text.contains(expected)), "expected {expected:?}, got {text:?}");
}
