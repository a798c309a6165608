//! `keygen`: generates a gossip key.

use super::outcome::{Outcome, VerbError};

/// Runs `keygen`.
pub(crate) fn run() -> Result<Outcome, VerbError> {
    autopilot_node::gossip::generate_key().map(Outcome::line).ok_or(VerbError::NoRandom)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_key_is_new_and_can_be_read() {
        let [one, other] = [(); 2].map(|()| String::from_utf8(run().expect("a key").out).expect("text"));
        autopilot_node::Setup::from_settings(&serde_json::json!({ "gossip": { "keys": [one.trim()] } }))
            .expect("a key");
        assert_ne!(one, other);
    }
}
