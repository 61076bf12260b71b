//! An operator limits the rebuilding of replicas. The limit is cleared when the faults end.

use crate::world::{SimEvent, World};
use ashlar_controlplane::member::{Reply, Request};
use ashlar_proto::reason::ApiError;
use ashlar_proto::v1;
use ashlar_types::ChunkConfig;
use std::time::Duration;

/// Delay between two calls.
const NEXT_CALL: Duration = Duration::from_millis(300);

/// A limit that an operator requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LimitRequest {
    /// Searches per second and node.
    Searches(u32),
    /// The nodes that have joined get no new replicas.
    CloseNodes,
    /// No limit.
    None,
}

/// The limits that an operator has requested.
#[derive(Debug, Default)]
pub(crate) struct LimitRequests {
    /// Not confirmed yet.
    asking: Option<v1::LimitRemirrorsRequest>,
    turn: u64,
}

impl World {
    /// Requests a limit that replaces the previous one.
    pub(crate) fn begin_limit(&mut self, wanted: LimitRequest) {
        let mut limit = v1::RemirrorLimit::default();
        match wanted {
            LimitRequest::Searches(per_second) => limit.searches_per_second = Some(per_second),
            LimitRequest::CloseNodes => {
                let joined = self.nodes.keys().filter(|node| !self.late.contains(node));
                limit.closed_nodes = joined.map(|node| node.0).collect();
            }
            LimitRequest::None if self.limits.turn == 0 => return,
            LimitRequest::None => {}
        }
        self.limits.turn += 1;
        let (limit, client_token) = (Some(limit), format!("limit-{}", self.limits.turn));
        self.limits.asking =
            Some(v1::LimitRemirrorsRequest { limit, client_token, ..Default::default() });
        self.retry_limit();
    }

    pub(crate) fn retry_limit(&mut self) {
        if let Some(request) = self.limits.asking.clone() {
            self.control.find_leader();
            self.ask(Request::LimitRemirrors(request));
        }
    }

    /// Handles the answer to a call, or its timeout. True if it was such a call.
    pub(crate) fn limit_answered(
        &mut self,
        request: &Request,
        result: Option<&Result<Reply, ApiError>>,
    ) -> bool {
        let Request::LimitRemirrors(request) = request else { return false };
        if !matches!(result, Some(Ok(_))) {
            self.schedule_in(NEXT_CALL, SimEvent::LimitAgain);
        } else if self.limits.asking.take_if(|asking| asking == request).is_some() {
            self.tally.note("limits set");
        }
        true
    }

    /// Counts replicas that a change places under a limit.
    pub(crate) fn note_placed_under_limit(&mut self, known: &ChunkConfig, config: &ChunkConfig) {
        let Some(limit) = self.control.state().and_then(|state| state.remirror_limit()) else {
            return;
        };
        let is_held = |node| known.replicas().any(|replica| replica.node == node);
        for placed in config.replicas().filter(|replica| !is_held(replica.node)) {
            let is_barred =
                limit.searches_per_second == Some(0) || limit.closed.contains(&placed.node);
            self.tally.note(if is_barred {
                "replicas placed against a limit"
            } else {
                "replicas placed under a limit"
            });
        }
    }
}
