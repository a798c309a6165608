//! Reports each failed call to the application as a [`Finding`] until that call succeeds again.

use std::collections::BTreeMap;
use std::fmt::Display;

use parking_lot::Mutex;

use crate::model::Finding;
use crate::notes;

/// The current faults, by the name of the call.
#[derive(Debug, Default)]
pub(crate) struct Faults(Mutex<BTreeMap<&'static str, Finding>>);

impl Faults {
    /// Records the result of a call to the application, and returns it.
    pub(crate) fn record<T, E: Display>(&self, call: &'static str, result: Result<T, E>) -> Result<T, E> {
        match &result {
            Ok(_) => self.clear(call),
            Err(error) => {
                tracing::warn!(call, %error, "a call to the application failed");
                let text = format!("the application's `{call}` failed: {error}");
                self.set(call, notes::APPLICATION_ERROR, text);
            }
        }
        result
    }

    pub(crate) fn set(&self, key: &'static str, code: &str, text: String) {
        self.0.lock().insert(key, Finding::new(code, text));
    }

    pub(crate) fn clear(&self, key: &'static str) {
        self.0.lock().remove(key);
    }

    pub(crate) fn findings(&self) -> Vec<Finding> {
        self.0.lock().values().cloned().collect()
    }
}
