//! The type configurations that the adapter supports on openraft 0.10.

use openraft10::type_config::alias::{NodeIdOf, NodeOf};
use openraft10::{ChangeMembers, Membership, RaftTypeConfig};

/// A configuration with openraft's own membership types. A custom membership may define other quorums than the
/// majorities on which autopilot's safety checks rest.
pub trait TypeConfig:
    RaftTypeConfig<
        Membership = Membership<NodeIdOf<Self>, NodeOf<Self>>,
        MembershipEdit = ChangeMembers<NodeIdOf<Self>, NodeOf<Self>>,
    >
{
}

impl<C> TypeConfig for C where
    C: RaftTypeConfig<
            Membership = Membership<NodeIdOf<C>, NodeOf<C>>,
            MembershipEdit = ChangeMembers<NodeIdOf<C>, NodeOf<C>>,
        >
{
}
