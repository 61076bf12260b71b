//! An operator polls the status during faults. Counts the node diagnoses in it.

use crate::world::World;
use ashlar_controlplane::member::Request;
use ashlar_proto::v1;

/// Status messages about a live but unreachable node, and the counter for each. `docs/operate/networks.md` quotes these
/// sentences.
const SENTENCES: [(&str, &str); 3] = [
    ("most of its peers cannot reach it", "nodes called cut off"),
    (
        "most of its peers cannot reach it over the primary network",
        "nodes called without primary network",
    ),
    (
        "most of its peers cannot reach it over the replication network",
        "nodes called without replication network",
    ),
];

impl World {
    /// Asks for the status.
    pub(crate) fn poll_status(&mut self) {
        self.control.find_leader();
        self.ask(Request::GetStatus(v1::GetStatusRequest::default()));
    }

    /// Counts the nodes with each diagnosis, and keeps the maximum over all polls.
    pub(crate) fn note_status(&mut self, status: &v1::GetStatusResponse) {
        let dead = status.nodes.iter().filter(|node| node.state() == v1::NodeState::Dead).count();
        self.tally.measure("nodes called dead", dead as u64);
        for (sentence, what) in SENTENCES {
            let is_called =
                |node: &&v1::Node| node.state() == v1::NodeState::Up && node.cause == sentence;
            let called = status.nodes.iter().filter(is_called).count();
            self.tally.measure(what, called as u64);
        }
        self.tally.note("looks at the status");
    }
}
