//! `keygen`: generates a gossip key.

use super::outcome::{CommandError, Outcome};

pub(crate) fn run() -> Result<Outcome, CommandError> {
    autopilot_node::gossip::generate_key().map(Outcome::line).ok_or(CommandError::NoRandom)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generated_keys_are_valid_and_distinct() {
        let [first, second] =
            [(); 2].map(|()| String::from_utf8(run().expect("a key").out).expect("valid UTF-8"));
        autopilot_node::Setup::from_settings(&serde_json::json!({ "gossip": { "keys": [first.trim()] } }))
            .expect("a key");
        assert_ne!(first, second);
    }
}
