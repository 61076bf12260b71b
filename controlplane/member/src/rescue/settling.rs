//! After a rescue: brings the state in line with what nodes report, before the leader decides anything about it.

use crate::messages::MemberOutput;
use crate::nodes::sessions::NodeStreams;
use crate::time::Now;
use crate::zone::Zone;
use crate::zone::leadership::leading;
use ashlar_controlplane_core::state::command::ZoneAction;
use ashlar_types::message::cluster::ControlDown;
use ashlar_types::{ChunkConfig, ChunkId, NodeId};
use std::collections::BTreeSet;

/// How far the leader has come in following the nodes.
#[derive(Debug, Default)]
pub(crate) struct Settling {
    /// The index of the last command by which records follow the nodes.
    following_until: u64,
}

impl Settling {
    /// Asks nodes what they hold and proposes to commit their answers. True if something was
    /// proposed.
    pub(crate) fn continue_settling(
        &mut self,
        zone: &mut Zone,
        streams: &NodeStreams,
        now: Now,
        out: &mut Vec<MemberOutput>,
    ) -> bool {
        if let Some(has_proposed) = self.follow_nodes(zone, now) {
            return has_proposed;
        }
        let Some(lead) = &mut zone.lead else { return false };
        let settled = lead.seen.inquiry.settled(&zone.state);
        let found = lead.seen.inquiry.found();
        let heard: BTreeSet<NodeId> = streams.active_nodes().collect();
        for node in heard {
            if let Some(chunks) = lead.seen.inquiry.question(now.time, &zone.state, node) {
                out.extend(streams.message_to(node, ControlDown::TellConfigs(chunks)));
            }
        }
        if settled.is_empty() && found.is_empty() {
            return false;
        }
        let chunks = |configs: &mut dyn Iterator<Item = &ChunkConfig>| -> Vec<ChunkId> {
            configs.map(|config| config.chunk).collect()
        };
        let of_settled = chunks(&mut settled.iter().map(|one| &one.config));
        let of_found = chunks(&mut found.iter());
        tracing::info!(
            settled = of_settled.len(),
            newer = of_found.len(),
            unsettled = zone.state.unsettled().len(),
            "nodes have reported their replicas"
        );
        let proposed = zone.propose(now, ZoneAction::Settle { chunks: settled, found });
        if let (Err(_), Some(lead)) = (&proposed, &mut zone.lead) {
            lead.seen.inquiry.again(&of_settled, &of_found);
        }
        proposed.is_ok()
    }

    /// Proposes what follows from the descriptors. `None` once nothing does; otherwise whether it has proposed anything.
    fn follow_nodes(&mut self, zone: &mut Zone, now: Now) -> Option<bool> {
        let (lead, applied) = (leading(&mut zone.lead), zone.applied.0);
        if applied < self.following_until {
            return Some(false);
        }
        let actions = lead.seen.descriptors.due(&zone.state, applied);
        actions.first()?;
        let last = actions.into_iter().filter_map(|action| zone.propose(now, action).ok()).max();
        self.following_until = last.unwrap_or(0);
        Some(last.is_some())
    }
}
