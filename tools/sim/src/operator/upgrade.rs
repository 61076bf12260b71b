//! A zone begins one feature level below the highest, and an operator finalizes the upgrade during the faults.
//!
//! All processes run this release throughout. Each node learns the new level on its own stream, so for a while they
//! differ. If the call never succeeds during the faults, the run ends at the lower level.

use crate::faults::SimFault;
use crate::faults::kinds::FaultKind;
use crate::world::{SimEvent, World};
use ashlar_controlplane::member::{MemberInput, Request};
use ashlar_node_core::NodeInput;
use ashlar_proto::v1;
use ashlar_types::NodeId;
use ashlar_types::level::FeatureLevel;
use std::time::Duration;

/// The level before the upgrade.
const PREVIOUS: FeatureLevel = FeatureLevel(FeatureLevel::HIGHEST.0 - 1);
/// Delay between two calls.
const NEXT_CALL: Duration = Duration::from_millis(300);

impl World {
    /// Must be called before any process starts.
    pub(crate) fn begin_before_upgrade(&mut self) {
        self.nodes.values_mut().for_each(|node| node.level = PREVIOUS);
        for member in self.control.ids() {
            self.control.member_mut(member).initial_level = PREVIOUS;
        }
    }

    /// Repeats the call until the zone has the highest level.
    pub(crate) fn finalize_upgrade(&mut self) {
        if self.control.state().is_some_and(|state| state.level() == FeatureLevel::HIGHEST) {
            return self.tally.count_injection(FaultKind::Upgrade.name());
        }
        if let Some(leader) = self.control.leader().filter(|id| self.is_member_serving(*id)) {
            // The shells of members send this with their Raft messages.
            for peer in self.control.ids().into_iter().filter(|peer| *peer != leader) {
                let build = v1::Build::current();
                self.member_input(leader, MemberInput::PeerRuns { peer, build, is_foreign: false });
            }
            self.control.find_leader();
            let request = v1::FinalizeUpgradeRequest { force: true, ..Default::default() };
            self.call(Request::FinalizeUpgrade(request));
        }
        self.schedule_in(NEXT_CALL, SimEvent::Fault(SimFault::FinalizeUpgrade));
    }

    /// A message of a member has reached a node, whose shell takes the zone's level from it and saves it.
    pub(crate) fn learn_level(&mut self, id: NodeId, member: u64) {
        let process = self.control.member_mut(member).process();
        let Some(level) = process.map(|process| process.state().level()) else { return };
        if let Some(node) = self.nodes.get_mut(&id).filter(|node| node.level < level) {
            node.level = level;
            self.tally.note("nodes that learned a higher level");
            self.input(id, NodeInput::Level(level));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Kinds, SimOptions, run};

    #[test]
    fn an_upgrade_is_finalized_under_load_and_reaches_every_node() {
        let (kinds, storm) = (Kinds::NONE.with(FaultKind::Upgrade), Duration::from_secs(3));
        let mut all = (0..).map(|seed| SimOptions { kinds, storm, ..SimOptions::of_many(seed) });
        let options = all.find(|options| options.enabled_kinds() == kinds).unwrap();
        let outcome = run(options);
        assert_eq!(outcome.violations, []);
        assert_eq!(outcome.tally.of(FaultKind::Upgrade.name()), 1);
        assert_eq!(outcome.tally.of("nodes that learned a higher level"), u64::from(options.nodes));
    }
}
