//! Warns when so many servers vote that writes slow down. No voter is demoted.

/// Seven voters tolerate three failures. More add write latency for little safety.
const VOTERS_MAX: usize = 7;

/// Returns the warning for this many voters, if any.
pub(crate) fn warning(voters: usize) -> Option<String> {
    (voters > VOTERS_MAX).then(|| {
        format!(
            "the cluster has {voters} voters; more than {VOTERS_MAX} slow down writes, because the leader waits for \
             {} of them on each write; start the extra servers with --read-replica, and enable read replicas with: \
             autopilot operator autopilot set-config --read-replicas",
            voters / 2 + 1
        )
    })
}

/// Logs the warning on the leader, once while it applies.
#[derive(Debug, Default)]
pub(crate) struct ManyVoters {
    warned: bool,
}

impl ManyVoters {
    pub(crate) fn poll(&mut self, voters: usize) {
        if let Some(warning) = self.new_warning(voters) {
            tracing::warn!("{warning}");
        }
    }

    fn new_warning(&mut self, voters: usize) -> Option<String> {
        let warning = warning(voters);
        let warned = std::mem::replace(&mut self.warned, warning.is_some());
        warning.filter(|_| !warned)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn too_many_voters_warns_once() {
        let mut voters = ManyVoters::default();
        assert_eq!([1, 7].map(|count| voters.new_warning(count)), [None, None]);
        let first = voters.new_warning(8).expect("eight voters exceed the limit");
        assert!(
            first.starts_with("the cluster has 8 voters") && first.contains("waits for 5 of them"),
            "{first}"
        );
        assert_eq!([9, 100].map(|count| voters.new_warning(count)), [None, None]);
        assert_eq!(
            (voters.new_warning(7), voters.new_warning(8)),
            (None, Some(first)),
            "the warning returns after it has cleared"
        );
    }
}
