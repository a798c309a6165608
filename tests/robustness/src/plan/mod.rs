//! What a run does, as data that can be generated, stored, shrunk and replayed.

mod generate;
mod shape;
mod step;

use live_tests::faults::network::Effect;
use serde::{Deserialize, Serialize};

use crate::label::matches;
pub use generate::{Generator, Selection};
pub use shape::*;
pub use step::*;

/// A cluster and the steps that disturb it. A plan determines the choices of a run, but not the servers' timing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Plan {
    /// The cluster that the run sets up before its first step.
    pub cluster: Shape,
    /// The steps, in order.
    pub steps: Vec<Step>,
}

impl Plan {
    /// Checks a plan that may have been edited.
    ///
    /// # Errors
    /// If the cluster cannot be set up, or a step does not apply to it.
    pub fn validate(&self) -> anyhow::Result<()> {
        self.cluster.validate()?;
        for step in &self.steps {
            anyhow::ensure!(step.action.applies_to(&self.cluster), "{step} does not apply to this cluster");
            anyhow::ensure!(step.action.lasts() || step.for_s == 0, "{step} has no duration");
            anyhow::ensure!(
                !matches!(step.action, Action::Network(Effect::Lose(101..), ..)),
                "{step} loses more than all"
            );
            if let Target::Server(number) = step.on {
                anyhow::ensure!(
                    (1..=self.cluster.servers()).contains(&number),
                    "there is no server {number}"
                );
            }
        }
        Ok(())
    }

    /// Returns whether the cluster or a step has a label with this prefix.
    fn has(&self, prefix: &str) -> bool {
        let steps = self.steps.iter().map(|step| step.action.label());
        steps.chain(self.cluster.labels()).any(|label| matches(&label, prefix))
    }

    /// Returns JSON with one step per line.
    #[must_use]
    pub fn to_json(&self) -> String {
        let steps: Vec<_> = self.steps.iter().map(|step| format!("\n  {}", json(step))).collect();
        format!("{{\"cluster\": {},\n \"steps\": [{}\n]}}\n", json(&self.cluster), steps.join(","))
    }
}

fn json(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("a plan encodes")
}
