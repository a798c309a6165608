//! The roles that a promoter currently allows a server.

/// The result of [`Promoter::eligibility`](super::Promoter::eligibility). The text is the reason that operators read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Eligibility {
    /// The server may vote and lead.
    #[default]
    Full,
    /// It may vote, but autopilot does not make it the leader. If it leads, it transfers leadership to an eligible
    /// voter, within the rate limit on optional transfers.
    NoLeadership(String),
    /// It gains neither a vote nor leadership. If it votes, it is demoted once the cluster is as strong without it as
    /// the promoter asks for.
    NoVote(String),
}

impl Eligibility {
    pub(super) fn stricter(self, other: Self) -> Self {
        match (&self, &other) {
            (Self::NoVote(_), _) | (_, Self::Full) => self,
            _ => other,
        }
    }
}
