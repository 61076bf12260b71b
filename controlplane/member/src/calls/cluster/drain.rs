//! `DrainNode`: moves all replicas off a node, or cancels that (decisions/0014).
//!
//! `controlplane/core/src/plan/drain.rs` decides whether a node can be drained. Only a flag is committed; the leader's plans
//! move the replicas. This file parses the request and builds the reply: the node with the progress of its drain.

use crate::calls::{self, CallStep};
use crate::errors::{self, api_error};
use crate::leader::{CommitWaiter, LeaderState};
use crate::methods::TokenNumber;
use crate::{Member, Now, Reply};
use ashlar_controlplane_core::liveness::{self, Verdict, Verdicts};
use ashlar_controlplane_core::plan::drain::{self, DrainRefusal, ExpectedMoves};
use ashlar_controlplane_core::state::command::ZoneAction;
use ashlar_proto::reason::ApiError;
use ashlar_proto::v1;
use ashlar_types::{ChunkId, NodeId};
use std::time::Duration;

/// Retry delay for a drain that waits for a replica. One that was briefly away catches up in a second or two.
const REPLICA_WAIT: Duration = Duration::from_secs(1);

impl Member {
    pub(crate) fn drain_node(
        &mut self,
        now: Now,
        request: &v1::DrainNodeRequest,
    ) -> Result<CallStep, ApiError> {
        let (node, cancel) = (NodeId(request.node), request.cancel);
        let parameters: &[&[u8]] = &[&node.0.to_le_bytes(), &[u8::from(cancel)]];
        let token = calls::token(&request.client_token, TokenNumber::DrainNode, parameters)?;
        if self.replayed(token.as_ref())?.is_some() {
            return Ok(CallStep::Done(self.drain_answer(
                now,
                node,
                ExpectedMoves::default(),
                false,
            )));
        }
        if node.0 == 0 {
            return Err(api_error::invalid("node", "specify a node number; 0 is not valid"));
        }
        if self.state.node(node).is_none() {
            return Err(api_error::node_not_found(node));
        }
        let is_together = |other: &NodeId| request.together.contains(&other.0);
        let together: Vec<_> =
            self.state.nodes().map(|record| record.node).filter(is_together).collect();
        let expected =
            if cancel { ExpectedMoves::default() } else { self.check_drain(now, node, &together)? };
        if request.dry_run {
            return Ok(CallStep::Done(self.drain_answer(now, node, expected, true)));
        }
        tracing::info!(%node, cancel, replicas = expected.copies, "proposed a node drain");
        let action = ZoneAction::Drain { token, node, cancel };
        Ok(CallStep::commit(action, move |member, now, _done| {
            member.drain_answer(now, node, expected, false)
        }))
    }

    /// What the leader has observed, once that is enough to let a node go.
    pub(super) fn lead_for_leaving(
        &self,
        now: Now,
        node: NodeId,
    ) -> Result<&LeaderState, ApiError> {
        let Some(lead) = &self.lead else { return Err(self.not_leader()) };
        if !lead.seen.is_grace_period_over(now.time) {
            return Err(api_error::just_elected());
        }
        // Two at once might count on the same free space, or on each other's replicas.
        if lead
            .pending
            .values()
            .flatten()
            .filter_map(CommitWaiter::drains)
            .any(|other| other != node)
        {
            return Err(api_error::throttled(
                "a drain or maintenance request for another node is pending",
            ));
        }
        Ok(lead)
    }

    fn check_drain(
        &self,
        now: Now,
        node: NodeId,
        together: &[NodeId],
    ) -> Result<ExpectedMoves, ApiError> {
        let lead = self.lead_for_leaving(now, node)?;
        let verdicts = liveness::evaluate_nodes(now.time, &self.state, &lead.seen);
        let space = || lead.space(&self.state, &verdicts, self.options.peers_per_node_max);
        drain::check_together(node, together, &self.state, space()).map_err(|refusal| {
            let chunk = match &refusal {
                DrainRefusal::NoHome { chunk, .. } => chunk,
                DrainRefusal::BelowMinimum { chunk, .. } => {
                    let error = errors::not_drained(&refusal);
                    let is_restored = self.is_being_restored(*chunk, &verdicts);
                    return if is_restored { error.retry_after(REPLICA_WAIT) } else { error };
                }
            };
            let reclaiming_nodes = space().reclaiming_nodes();
            let has_homes_soon = || {
                drain::check_together(node, together, &self.state, space().after_reclaim()).is_ok()
            };
            if !reclaiming_nodes.is_empty() && has_homes_soon() {
                return api_error::space_being_reclaimed(&reclaiming_nodes);
            }
            // Nodes may have space shortly, unless they already hold a replica of the chunk.
            let mut settling = self.soon_eligible_nodes(now, lead, &verdicts);
            let config = self.state.config(*chunk);
            let has_replica =
                |host: NodeId| config.is_some_and(|c| c.replicas().any(|r| r.node == host));
            settling.retain(|host| *host != node && !has_replica(*host));
            if settling.is_empty() {
                errors::not_drained(&refusal)
            } else {
                api_error::nodes_not_yet_eligible(&settling)
            }
        })
    }

    /// Whether a chunk has all its replicas, some of which only need to catch up, and none of their nodes is away.
    fn is_being_restored(&self, chunk: ChunkId, verdicts: &Verdicts) -> bool {
        let follows = |node: NodeId| verdicts.get(&node).is_some_and(Verdict::can_follow);
        self.state.config(chunk).is_some_and(|config| {
            config.replicas().count() >= usize::from(config.copies_wanted)
                && config.replicas().all(|replica| follows(replica.node))
        })
    }

    /// The reply, with the present state of the node.
    fn drain_answer(
        &self,
        now: Now,
        node: NodeId,
        expected: ExpectedMoves,
        dry_run: bool,
    ) -> Reply {
        let node = self.view(now).nodes().into_iter().find(|known| known.id == node.0);
        Reply::DrainNode(v1::DrainNodeResponse {
            node,
            copies: expected.copies,
            bytes: expected.bytes,
            dry_run,
            revision: None,
        })
    }
}
