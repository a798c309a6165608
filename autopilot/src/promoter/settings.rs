//! Changes the settings of a promoter (a policy that selects the voters) at run time.

use std::sync::Arc;

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use thiserror::Error;

use super::{Changes, Description, Promoter, PromoterInput};
use crate::model::State;

/// Rejected promoter settings. Nothing was changed, and a retry fails again.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[error("{0}")]
pub struct SettingsError(String);

impl SettingsError {
    /// Creates an error with this message.
    #[must_use]
    pub fn new(message: impl Into<String>) -> Self {
        Self(message.into())
    }
}

/// Returns `current` with the fields of a JSON object in place of its own, for [`Promoter::with_settings`].
///
/// # Errors
/// If `json` is not an object, or a field is unknown or has an invalid value.
pub fn updated_settings<T: Serialize + DeserializeOwned>(
    current: &T,
    json: &str,
) -> Result<T, SettingsError> {
    let updates: Map<String, Value> =
        serde_json::from_str(json).map_err(|error| SettingsError(format!("not a JSON object: {error}")))?;
    let Ok(Value::Object(mut fields)) = serde_json::to_value(current) else {
        return Err(SettingsError::new("the promoter's settings are not a struct"));
    };
    let known_keys = fields.keys().cloned().collect::<Vec<_>>().join(", ");
    let updated_keys = updates.keys().cloned().collect::<Vec<_>>().join(", ");
    fields.extend(updates);
    let mut unknown = None;
    let updated = serde_ignored::deserialize(Value::Object(fields), |path| unknown = Some(path.to_string()));
    match unknown {
        Some(path) => Err(SettingsError(format!("unknown setting {path}; the promoter has {known_keys}"))),
        None => updated.map_err(|error| SettingsError(format!("invalid settings ({updated_keys}): {error}"))),
    }
}

/// A promoter whose fields are its settings. They are recorded with each decision, and
/// [`Promoter::with_settings`] replaces them. To validate them, use serde's `try_from`.
#[derive(Clone, Debug, Default)]
pub struct Configurable<P>(P);

impl<P> Configurable<P> {
    /// Wraps a promoter. Its current fields are the default settings.
    #[must_use]
    pub const fn new(promoter: P) -> Self {
        Self(promoter)
    }
}

impl<P: Promoter + Serialize + DeserializeOwned> Promoter for Configurable<P> {
    fn name(&self) -> &str {
        self.0.name()
    }

    fn changes(&self, input: &PromoterInput<'_>) -> Changes {
        self.0.changes(input)
    }

    fn wrapped(&self) -> Option<&dyn Promoter> {
        Some(&self.0)
    }

    fn describe(&self, state: &State, servers: &mut [Description]) {
        self.0.describe(state, servers);
    }

    fn settings(&self) -> Option<String> {
        serde_json::to_string(&self.0).ok()
    }

    fn with_settings(&self, json: &str) -> Result<Arc<dyn Promoter>, SettingsError> {
        Ok(Arc::new(Self(updated_settings(&self.0, json)?)))
    }
}
