//! Changes the settings of a promoter at run time.

use std::collections::BTreeMap;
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

/// Returns `current` with the fields of a JSON object in place of its own, for [`Promoter::with_settings`]. A
/// nested struct is updated field by field. Any other value, such as a map, a list or an enum, is replaced.
///
/// # Errors
/// If `json` is not an object, or a field is unknown or has an invalid value.
pub fn updated_settings<T: Serialize + DeserializeOwned>(
    current: &T,
    json: &str,
) -> Result<T, SettingsError> {
    let updates: Map<String, Value> =
        serde_json::from_str(json).map_err(|error| SettingsError(format!("not a JSON object: {error}")))?;
    let Ok(current @ Value::Object(_)) = serde_json::to_value(current) else {
        return Err(SettingsError::new("the promoter's settings are not a struct"));
    };
    let (known_keys, updated_keys) = (keys(current.as_object()), keys(Some(&updates)));
    let mut new_keys = Vec::new();
    let merged = Schema::of::<T>(current).merge(&[], updates, &mut new_keys)?;
    // Unlike `serde_ignored`, this finds an unknown key beside a flattened field.
    let result = Schema::of::<T>(merged.clone());
    let flattened = new_keys.iter().find(|path| result.ignores(path)).map(|path| path.join("."));
    let mut ignored = None;
    let updated = serde_ignored::deserialize(merged, |path| ignored = Some(path.to_string()));
    match flattened.or(ignored) {
        Some(path) => Err(SettingsError(format!("unknown setting {path}; the promoter has {known_keys}"))),
        None => updated.map_err(|error| SettingsError(format!("invalid settings ({updated_keys}): {error}"))),
    }
}

fn keys(object: Option<&Map<String, Value>>) -> String {
    object.into_iter().flat_map(Map::keys).cloned().collect::<Vec<_>>().join(", ")
}

/// The shape of a settings type. serde has no reflection, so it is learned from how the type reacts to edits of a valid
/// document. That also works through `flatten` and `try_from`.
struct Schema {
    current: Value,
    round_trip: fn(Value) -> serde_json::Result<Value>,
}

impl Schema {
    fn of<T: Serialize + DeserializeOwned>(current: Value) -> Self {
        Self { current, round_trip: |document| serde_json::to_value(T::deserialize(document)?) }
    }

    /// Returns the struct at `path` with the updates applied, and collects the paths of the keys that it did not have.
    fn merge(
        &self,
        path: &[String],
        updates: Map<String, Value>,
        new_keys: &mut Vec<Vec<String>>,
    ) -> Result<Value, SettingsError> {
        let current = path.iter().fold(&self.current, |value, key| &value[key]);
        let path_to = |key: &str| [path, &[key.to_owned()]].concat();
        let mut merged = current.clone();
        let mut given_as = BTreeMap::new();
        for (key, update) in updates {
            let is_alias_of = |(name, value): &(&String, &Value)| {
                self.fails_with(&path_to(&key), (*value).clone(), &format!("duplicate field `{name}`"))
            };
            let mut others = current.as_object().filter(|it| !it.contains_key(&key)).into_iter().flatten();
            let name = others.find(is_alias_of).map_or(&key, |(name, _)| name);
            if let Some(other) = given_as.insert(name.clone(), key.clone()) {
                return Err(SettingsError(format!(
                    "{other} and {key} are the same setting; unset one of them"
                )));
            }
            let path = path_to(name);
            let is_struct =
                current[name].is_object() && self.fails_with(&path, Value::Bool(true), "expected struct");
            merged[name] = match update {
                Value::Object(fields) if is_struct => self.merge(&path, fields, new_keys)?,
                update => update,
            };
            new_keys.extend(current.get(name).is_none().then_some(path));
        }
        Ok(merged)
    }

    /// A real field would reject one of two values of different types, or give different results.
    fn ignores(&self, path: &[String]) -> bool {
        let results = (self.edited(path, Value::Bool(true)), self.edited(path, Value::from("?")));
        matches!(results, (Ok(first), Ok(second)) if first == second)
    }

    fn fails_with(&self, path: &[String], value: Value, message: &str) -> bool {
        self.edited(path, value).is_err_and(|error| error.to_string().contains(message))
    }

    fn edited(&self, path: &[String], value: Value) -> serde_json::Result<Value> {
        let mut document = self.current.clone();
        *path.iter().fold(&mut document, |value, key| &mut value[key]) = value;
        (self.round_trip)(document)
    }
}

/// A promoter whose fields are its settings. They are recorded with each decision, and
/// [`Promoter::with_settings`] replaces them. To validate them, use serde's `try_from`.
///
/// `with_settings` returns a copy with some fields replaced, and refuses an unknown or invalid field. It accepts serde
/// aliases, merges nested structs, and replaces maps and lists. The ready-made `Policies` and the results of
/// [`PromoterExt`](crate::PromoterExt) support it too. `Heaviest` in `examples/custom_promoter.rs` is an example.
///
/// To apply new settings:
///
/// 1. Try the copy with [`Autopilot::preview`](crate::Autopilot::preview).
/// 2. Store the settings in your replicated state, so that every leader has the same.
/// 3. Return the copy from [`RaftApplication::promoter_from`](crate::RaftApplication::promoter_from) or
///    [`ApplicationIntegration::promoter`](crate::ApplicationIntegration::promoter), which each round calls.
///
/// A node of `autopilot-node` does that for you. If a later version of your promoter rejects a stored field, the node
/// uses that field's default, and shows the finding `promoter-setting-ignored`.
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
