//! A command, with what may accompany it.

use bytes::Bytes;
use raft_types::{LogIndex, Term};

/// What [`Raft::propose`](crate::Raft::propose) and its relatives take. Anything that converts into [`Bytes`] is a proposal
/// already.
///
/// ```
/// # async fn example(raft: raft::Raft, term: raft::Term) -> Result<(), raft::ProposeError> {
/// raft.propose("count").await?;
/// raft.propose(raft::Proposal::new("expire").with_extensions("trace 7").in_term(term)).await?;
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
pub struct Proposal {
    pub(super) data: Bytes,
    pub(super) extensions: Bytes,
    pub(super) fence: Fence,
}

/// The conditions under which a leader accepts a proposal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Fence {
    pub(super) term: Option<Term>,
    pub(super) restored_index: Option<LogIndex>,
}

impl Proposal {
    /// Creates a proposal without extensions or conditions.
    pub fn new(command: impl Into<Bytes>) -> Self {
        Self { data: command.into(), extensions: Bytes::new(), fence: Fence::default() }
    }

    /// Attaches opaque bytes, which the state machine finds in [`Entry::extensions`](crate::core::Entry::extensions).
    #[must_use]
    pub fn with_extensions(self, extensions: impl Into<Bytes>) -> Self {
        Self { extensions: extensions.into(), ..self }
    }

    /// Proposes it only while this server leads in `term`, and never forwards it. Otherwise it fails with
    /// [`NotLeader`](crate::ProposeError::NotLeader), even if this server leads again. Use it for a command that depends on a
    /// decision made as leader, which another leader may have superseded.
    #[must_use]
    pub const fn in_term(mut self, term: Term) -> Self {
        self.fence.term = Some(term);
        self
    }

    /// Like [`Proposal::in_term`], while [`Metrics::restored_index`](crate::Metrics::restored_index) has this value. A restore
    /// also invalidates a decision that was based on the state.
    #[must_use]
    pub const fn with_restored_index(mut self, index: LogIndex) -> Self {
        self.fence.restored_index = Some(index);
        self
    }

    pub(super) fn size(&self) -> usize {
        self.data.len() + self.extensions.len()
    }
}

impl<C: Into<Bytes>> From<C> for Proposal {
    fn from(command: C) -> Self {
        Self::new(command)
    }
}
