//! The machines that a cluster needs, as JSON and as text.

use std::collections::BTreeMap;
use std::fmt;

use autopilot::capacity;
use autopilot::plan::DryRunPlan;
use serde::{Deserialize, Serialize};

/// How many entries of a list are shown as text. Replaced servers stay listed long after their termination.
const SHOWN_MAX: usize = 5;

/// The response of `operator/autopilot/capacity`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
#[non_exhaustive]
pub struct Capacity {
    /// How many servers the cluster should have, including standbys and read replicas.
    pub wanted: usize,
    pub missing: Vec<MissingServer>,
    pub terminable: Vec<TerminableServer>,
}

/// A machine to start.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
#[non_exhaustive]
pub struct MissingServer {
    pub tags: BTreeMap<String, String>,
    /// Omitted if the cluster is to grow.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replaces: Option<Machine>,
}

/// A machine that the cluster does not need. Its cause is `replaced` or `surplus`. It can stay listed after its
/// termination.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
#[non_exhaustive]
pub struct TerminableServer {
    #[serde(flatten)]
    pub machine: Machine,
    pub cause: String,
}

/// The machine of a present or former member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
#[non_exhaustive]
pub struct Machine {
    #[serde(rename = "ID")]
    pub id: String,
    pub name: String,
    pub address: String,
}

/// The response of `operator/autopilot/plan`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PlanWithCapacity {
    #[serde(flatten)]
    pub plan: DryRunPlan,
    /// Omitted unless it lists a machine.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub capacity: Option<Capacity>,
}

impl Capacity {
    /// Describes the machines to start and to terminate, and abbreviates long lists.
    pub fn lines(&self) -> Vec<String> {
        let line = |title: String, items: Vec<String>| match items.len() {
            0 => None,
            1..=SHOWN_MAX => Some(format!("{title}: {}", items.join("; "))),
            all => Some(format!("{title}: {}; and {} more", items[..SHOWN_MAX].join("; "), all - SHOWN_MAX)),
        };
        let missing = self.missing.iter().map(ToString::to_string).collect();
        let terminable = self.terminable.iter().map(|it| format!("{} ({})", it.machine.name, it.cause));
        let lines = [
            line(format!("Missing {} of {} servers", self.missing.len(), self.wanted), missing),
            line("Can be terminated".to_owned(), terminable.collect()),
        ];
        lines.into_iter().flatten().collect()
    }

    pub(crate) fn lists_machines(&self) -> bool {
        !self.missing.is_empty() || !self.terminable.is_empty()
    }
}

impl From<&capacity::MissingServer> for MissingServer {
    fn from(server: &capacity::MissingServer) -> Self {
        Self { tags: server.tags.clone(), replaces: server.replaces.as_ref().map(Machine::from) }
    }
}

impl From<&capacity::TerminableServer> for TerminableServer {
    fn from(server: &capacity::TerminableServer) -> Self {
        Self { machine: Machine::from(&server.machine), cause: server.cause.code().to_owned() }
    }
}

impl From<&capacity::Machine> for Machine {
    fn from(capacity::Machine { id, name, address, .. }: &capacity::Machine) -> Self {
        Self { id: id.to_string(), name: name.to_string(), address: address.to_string() }
    }
}

impl fmt::Display for MissingServer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("start one")?;
        for (position, (key, value)) in self.tags.iter().enumerate() {
            write!(f, "{} {key}={value}", if position == 0 { " with" } else { "," })?;
        }
        self.replaces.iter().try_for_each(|machine| write!(f, " in place of {}", machine.name))
    }
}

impl fmt::Display for PlanWithCapacity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = self.plan.to_string();
        let Some(capacity) = &self.capacity else { return f.write_str(&text) };
        // The last line of a complete plan says that nothing else is needed.
        match text.rsplit_once('\n') {
            Some((steps, _)) if self.plan.complete && !capacity.missing.is_empty() => f.write_str(steps)?,
            _ => f.write_str(&text)?,
        }
        capacity.lines().iter().try_for_each(|line| write!(f, "\n{line}"))
    }
}
