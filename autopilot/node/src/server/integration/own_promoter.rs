//! Applies the cluster's stored settings to the application's own promoter.

use std::sync::Arc;

use autopilot::Promoter;
use autopilot::promoter::SettingsError;
use serde_json::{Map, Value, json};

/// Returns the promoter with these settings, and the errors of those that it rejects. Another version of the
/// application may have stored them, so a rejected field keeps its default and the others still apply.
pub(super) fn configured(
    promoter: &Arc<dyn Promoter>,
    settings: &Map<String, Value>,
) -> (Arc<dyn Promoter>, Vec<SettingsError>) {
    let mut promoter = Arc::clone(promoter);
    let mut errors = Vec::new();
    if settings.is_empty() {
        return (promoter, errors);
    }
    if let Ok(configured) = promoter.with_settings(&json!(settings).to_string()) {
        return (configured, errors);
    }
    for (name, value) in settings {
        match promoter.with_settings(&json!({name: value}).to_string()) {
            Ok(configured) => promoter = configured,
            Err(error) => errors.push(error),
        }
    }
    (promoter, errors)
}

#[cfg(test)]
mod tests {
    use promoter_plugins::Policies;

    use super::*;

    #[test]
    fn rejected_field_keeps_the_others() {
        let stored = json!({"renamed": 1, "target": 5});
        let own: Arc<dyn Promoter> = Arc::new(Policies::default());
        let (promoter, errors) = configured(&own, stored.as_object().expect("an object"));
        assert!(promoter.settings().expect("settings").contains(r#""target":5"#));
        assert!(matches!(&errors[..], [error] if error.to_string().contains("renamed")), "{errors:?}");
    }
}
