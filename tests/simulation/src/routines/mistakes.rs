//! Simulates mistakes by the operator, or by the application that tells autopilot which servers are alive.

use std::time::Duration;

use autopilot::NodeStatus;
use rand::seq::SliceRandom;

use super::Operator;
use crate::check::availability::DETECTION_TIME;
use crate::random::between;

impl Operator {
    /// A voter is down, and the operator asks for the removal of another one.
    pub(super) fn remove_wrong_voter(&mut self) {
        let &[down, target, ..] = &self.followers()[..] else { return };
        self.world.crash(down);
        let delay = between(&mut self.random, Duration::ZERO, DETECTION_TIME);
        self.wait(delay);
        self.wait_until(DETECTION_TIME, |this| this.world.request_removal(target));
        self.wait(DETECTION_TIME * 2);
        self.world.start(down);
        // Autopilot may have removed either server, so the operator asks for both to be added again.
        self.world.fleet.operators.to_readmit.extend([down, target]);
        self.wait_for_recovery();
    }

    /// The application reports that a running voter has left.
    pub(super) fn report_false_departure(&mut self) {
        let Some(&node) = self.followers().first() else { return };
        let duration = between(&mut self.random, DETECTION_TIME, DETECTION_TIME * 5);
        self.world.misreport_status(None, node, Some(NodeStatus::Left), duration);
        // `suffrage` looks a server up in the leader's configuration, so it is `None` for all while there is no leader.
        let has_leader =
            |this: &Self| this.machines().into_iter().any(|machine| this.world.suffrage(machine).is_some());
        if self.wait_until(duration, |this| has_leader(this) && this.world.suffrage(node).is_none()) {
            self.check(
                "live_member_removed",
                Err(format!("s{node} was removed although it is still replicating")),
            );
        }
        self.wait_for_recovery();
    }

    /// The voters other than the leader, in random order.
    pub(super) fn followers(&mut self) -> Vec<usize> {
        let mut nodes = self.machines();
        nodes.retain(|node| self.world.is_voter(*node) && !self.world.leads(*node));
        nodes.shuffle(&mut self.random);
        nodes
    }
}
