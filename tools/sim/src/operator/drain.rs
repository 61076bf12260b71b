//! Node drains, and removal of permanently offline nodes. At the end a drained node must hold nothing, not even
//! replicas awaiting erasure. A removed node that comes back counts as a new node.

use crate::node::SimNode;
use crate::world::{SimEvent, World};
use ashlar_controlplane::member::{Reply, Request};
use ashlar_proto::reason::{ApiError, Reason};
use ashlar_proto::v1;
use ashlar_types::{NodeId, ReplicaId};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Delay between two calls.
const NEXT_CALL: Duration = Duration::from_millis(300);

/// Drains that an operator has requested.
#[derive(Debug, Default)]
pub(crate) struct Drains {
    /// Requested and not confirmed yet; true: the drain is to be cancelled.
    asking: BTreeMap<NodeId, bool>,
    /// Nodes that the zone has agreed to drain.
    agreed: BTreeSet<NodeId>,
    /// Nodes whose removal is requested and not confirmed yet.
    removing: BTreeSet<NodeId>,
    turn: u64,
}

impl Drains {
    /// Nodes that must hold nothing at the end.
    pub(crate) fn nodes(&self) -> impl Iterator<Item = NodeId> {
        self.agreed.iter().copied()
    }
}

impl World {
    /// Requests to drain a node, or to cancel its drain.
    pub(crate) fn begin_drain(&mut self, node: NodeId, cancel: bool) {
        self.drains.turn += 1;
        self.drains.asking.insert(node, cancel);
        // It is not known whether an unanswered cancellation was carried out.
        if cancel {
            self.drains.agreed.remove(&node);
        }
        self.retry_drain(node);
    }

    /// Requests to remove a node: the zone rejects that while it holds anything or is not declared dead.
    pub(crate) fn begin_removal(&mut self, node: NodeId) {
        self.drains.removing.insert(node);
        self.retry_removal(node);
    }

    fn retry_removal(&mut self, node: NodeId) {
        let client_token = format!("remove-{}", node.0);
        self.control.find_leader();
        self.ask(Request::RemoveNode(v1::RemoveNodeRequest {
            node: node.0,
            client_token,
            ..Default::default()
        }));
    }

    /// Handles the answer to a call, or its timeout. True if it was such a call.
    fn removal_answered(
        &mut self,
        request: &Request,
        result: Option<&Result<Reply, ApiError>>,
    ) -> bool {
        let Request::RemoveNode(request) = request else { return false };
        let node = NodeId(request.node);
        if !matches!(result, Some(Ok(_))) {
            self.schedule_in(NEXT_CALL, SimEvent::DrainAgain { node });
        } else if self.drains.removing.remove(&node) {
            self.drains.agreed.remove(&node);
            self.tally.note("nodes removed");
        }
        true
    }

    pub(crate) fn retry_drain(&mut self, node: NodeId) {
        if self.drains.removing.contains(&node) {
            return self.retry_removal(node);
        }
        let Some(cancel) = self.drains.asking.get(&node).copied() else { return };
        let request = v1::DrainNodeRequest {
            node: node.0,
            cancel,
            client_token: format!("drain-{}-{}", node.0, self.drains.turn),
            ..Default::default()
        };
        self.control.find_leader();
        self.ask(Request::DrainNode(request));
    }

    /// Handles the answer to a call, or its timeout. True if it was such a call.
    pub(crate) fn drain_answered(
        &mut self,
        request: &Request,
        result: Option<&Result<Reply, ApiError>>,
    ) -> bool {
        let Request::DrainNode(request) = request else {
            return self.removal_answered(request, result);
        };
        let node = NodeId(request.node);
        match result {
            // The operator has requested something else since.
            _late if self.drains.asking.get(&node) != Some(&request.cancel) => {}
            Some(Ok(_)) => {
                self.drains.asking.remove(&node);
                self.tally.note(if request.cancel { "drains cancelled" } else { "drains" });
                if !request.cancel {
                    self.drains.agreed.insert(node);
                }
            }
            Some(Err(error)) if is_refusal(error.reason) => {
                self.tally.note("drains refused");
                self.schedule_in(NEXT_CALL, SimEvent::DrainAgain { node });
            }
            Some(Err(_)) | None => self.schedule_in(NEXT_CALL, SimEvent::DrainAgain { node }),
        }
        true
    }

    /// Abandons drains that were not confirmed.
    pub(crate) fn give_up_drains(&mut self) {
        self.drains.asking.clear();
        self.drains.removing.clear();
    }

    /// Whether all drained nodes are empty.
    pub(crate) fn is_drained(&self) -> bool {
        self.drains.nodes().all(|node| self.holds_nothing(node))
    }

    fn holds_nothing(&self, node: NodeId) -> bool {
        let named = self.control.configs().any(|c| c.replicas().any(|r| r.node == node));
        let erasing = self.control.state().is_some_and(|state| {
            // Replicas on a lost disk cannot be erased.
            let is_here =
                |replica: ReplicaId| replica.node == node && !state.is_store_gone(replica);
            let mut erasures = state.erasures();
            erasures.any(|(_, replica)| is_here(replica))
        });
        let core = self.nodes.get(&node).and_then(SimNode::core);
        !named
            && !erasing
            && core.is_none_or(|core| {
                core.reports().all(|r| self.snapshot.has_rolled_back(r.chunk, r.replica))
            })
    }

    /// Human-readable drain progress from the zone's status, and the replicas awaiting erasure.
    pub(crate) fn describe_drain_progress(&mut self) -> String {
        let request = Request::ListNodes(v1::ListNodesRequest::default());
        let listed = match self.ask_until_done(&request) {
            Ok(Reply::ListNodes(listed)) => listed.nodes,
            other => return format!("{other:?}"),
        };
        let drains: Vec<_> =
            listed.into_iter().filter_map(|node| Some((node.id, node.drain?))).collect();
        let erasures = self.control.state().map(|state| state.erasures().collect::<Vec<_>>());
        format!(
            "agreed: {:?}; {drains:?}; to be erased: {erasures:?}; {}",
            self.drains.agreed,
            self.control.describe()
        )
    }

    /// Counts the nodes that are drained at the end.
    pub(crate) fn note_drained(&mut self) {
        let drained: Vec<NodeId> =
            self.drains.nodes().filter(|node| self.holds_nothing(*node)).collect();
        for _ in drained {
            self.tally.note("nodes drained");
        }
    }
}

/// Whether the rejection is temporary.
const fn is_refusal(reason: Reason) -> bool {
    matches!(reason, Reason::CopiesAtRisk | Reason::NoNewHome)
}
