//! Labels such as `disk/hung`, by which faults are selected and counted.

use serde::Serialize;
use serde_json::Value;

/// Joins the names of the enum variants in a value, and leaves out its numbers.
pub(crate) fn label(value: &impl Serialize) -> String {
    fn names(value: Value) -> Vec<String> {
        match value {
            Value::String(name) => vec![name],
            Value::Array(values) => values.into_iter().flat_map(names).collect(),
            Value::Object(variant) => {
                variant.into_iter().flat_map(|(name, value)| [vec![name], names(value)].concat()).collect()
            }
            _ => Vec::new(),
        }
    }
    names(serde_json::to_value(value).expect("an enum encodes")).join("/")
}

/// Returns whether a label starts with the parts of `prefix`.
pub(crate) fn matches(label: &str, prefix: &str) -> bool {
    label.strip_prefix(prefix).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Returns the first `parts` parts of a label.
pub(crate) fn prefix(label: &str, parts: usize) -> &str {
    label.match_indices('/').nth(parts - 1).map_or(label, |(end, _)| &label[..end])
}
