//! The part of a run that keeps the application's settings and its list of servers.

use raft_types::Time;

use super::Run;
use crate::core::input::inputs::KnownServers;
use crate::core::input::settings::Settings;
#[cfg(feature = "tokio")]
use crate::model::ChosenModes;
use crate::model::{Config, KnownServer, Modes, VoterFloor};

impl Run {
    /// See [`Builder::fallback_voter_floor`](crate::Builder::fallback_voter_floor).
    #[must_use]
    pub const fn with_fallback_voter_floor(mut self, mode: VoterFloor) -> Self {
        self.responses.chosen_modes.fallback_voter_floor = Some(mode);
        self
    }

    /// Records the application's responses. `config` is `None` if the call failed or the result was invalid; the
    /// previous configuration then stays. If `known` is an error, the previous server list is kept for a few
    /// rounds, together with the error.
    pub fn record_responses(
        &mut self,
        now: Time,
        config: Option<Option<Config>>,
        known: Result<Vec<KnownServer>, String>,
    ) {
        if let Some(config) = config {
            self.responses.config = config;
        }
        match known {
            Ok(servers) => {
                self.responses.known = KnownServers::from_iter(servers);
                self.responses.known_at = now;
            }
            Err(error) => {
                if now.since(self.responses.known_at) > self.age_max() {
                    self.responses.known = KnownServers::default();
                }
                self.responses.known.error = Some(error);
            }
        }
    }

    /// Returns the latest configuration from the application, if any.
    #[must_use]
    pub const fn config(&self) -> Option<&Config> {
        self.responses.config.as_ref()
    }

    pub(crate) fn settings(&self) -> Settings {
        Settings::new(self.config(), self.responses.chosen_modes)
    }

    /// Returns the modes in effect.
    #[must_use]
    pub fn modes(&self) -> Modes {
        let Settings { health_rules, voter_floor, transfer_limit, .. } = self.settings();
        Modes { health_rules, voter_floor, transfer_limit, fast_repair: self.schedule.wake.is_some() }
    }

    /// Returns the latest server list from the application.
    #[must_use]
    pub const fn known(&self) -> &KnownServers {
        &self.responses.known
    }

    #[cfg(feature = "tokio")]
    pub(crate) const fn choose_modes(&mut self, modes: ChosenModes) {
        self.responses.chosen_modes = modes;
    }
}
