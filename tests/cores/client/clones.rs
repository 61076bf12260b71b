//! Two processes with the same memory, as after the fork of a virtual machine.

use super::checker::write;
use crate::zone::client::{BLOCKS, CHUNKS, ModelZone, config};
use ashlar_client_core::{
    ClientEffect, ClientInput, ClientOutbox, Fence, OpId, VolumeCore, WaitPolicy,
};
use ashlar_types::message::data::{DataMessage, Refusal};
use ashlar_types::{NodeId, SessionId, Time};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// The processes, and nodes that answer at once. Node N + 1 is the primary of chunk N.
struct Clones {
    cores: [VolumeCore; 2],
    /// The session that each node serves, and its process.
    served: BTreeMap<NodeId, (SessionId, usize)>,
    /// A process, and the node that it cannot reach.
    cut: Option<(usize, NodeId)>,
    now: Time,
}

impl Clones {
    fn new(cut: Option<(usize, NodeId)>) -> Self {
        let cores = [(); 2].map(|()| ModelZone::new(1, WaitPolicy::Wait).core);
        let mut clones = Self { cores, served: BTreeMap::new(), cut, now: Time::from_millis(1) };
        for process in 0..2 {
            clones.feed(process, ClientInput::Map { configs: (0..CHUNKS).map(config).collect() });
        }
        clones
    }

    /// Returns whether a request has succeeded.
    fn feed(&mut self, process: usize, input: ClientInput) -> bool {
        let (mut inputs, mut is_done) = (VecDeque::from([input]), false);
        while let Some(input) = inputs.pop_front() {
            let mut out = ClientOutbox::new();
            self.cores[process].handle(self.now, input, &mut out);
            is_done |=
                out.iter().any(|e| matches!(e, ClientEffect::Complete { result: Ok(_), .. }));
            inputs.extend(out.into_iter().filter_map(|effect| self.answer(process, effect)));
        }
        is_done
    }

    fn answer(&mut self, process: usize, effect: ClientEffect) -> Option<ClientInput> {
        match effect {
            ClientEffect::Connect { node, session } if self.cut == Some((process, node)) => {
                Some(ClientInput::LinkDown { node, session })
            }
            ClientEffect::Connect { node, session } => {
                if self.served.get(&node).is_none_or(|(newest, _)| session > *newest) {
                    self.served.insert(node, (session, process));
                }
                Some(ClientInput::LinkUp { node, session })
            }
            ClientEffect::Send { node, session, message } => {
                let message = match message {
                    DataMessage::Write { id, .. } | DataMessage::FindConfig { id, .. }
                        if self.served[&node] != (session, process) =>
                    {
                        DataMessage::Refused { id, refusal: Refusal::SessionEnded }
                    }
                    DataMessage::Write { id, .. } => DataMessage::WriteDone { id },
                    _ => return None,
                };
                Some(ClientInput::Message { node, session, message })
            }
            _ => None,
        }
    }

    fn writes(&mut self, process: usize, chunk: u32) -> bool {
        self.now = self.now + Duration::from_millis(50);
        let request = write(u64::from(chunk * BLOCKS), 1);
        self.feed(process, ClientInput::Submit { op: OpId(1), request })
    }

    /// Process 1 becomes a copy of process 0, which has written and keeps its connections.
    fn fork(&mut self) {
        let cut = self.cut.take();
        for process in [1, 0] {
            self.served.clear();
            assert!(self.writes(process, 0));
        }
        self.cut = cut;
        for (node, (session, _)) in self.served.clone() {
            self.feed(1, ClientInput::LinkDown { node, session });
        }
    }
}

#[test]
fn of_clones_that_have_not_written_yet_the_first_to_write_continues() {
    let mut clones = Clones::new(None);
    assert!(clones.writes(0, 0) && !clones.writes(1, 1) && clones.writes(0, 0));
    assert_eq!(clones.cores[1].fenced(), Some(Fence::Session));
}

#[test]
fn a_clone_that_reconnects_fences_the_original_on_nodes_that_it_does_not_write_to() {
    let mut clones = Clones::new(None);
    clones.fork();
    assert!(clones.writes(1, 1) && !clones.writes(0, 0) && clones.writes(1, 1));
}

#[test]
fn an_unreachable_node_delays_no_write_and_any_common_node_stops_the_original() {
    let mut clones = Clones::new(Some((1, NodeId(1))));
    clones.fork();
    assert!(clones.writes(1, 1));
    assert_eq!(clones.cores[1].status().nodes_down, []);
    clones.now = clones.now + Duration::from_secs(1);
    // This write starts the probes, and does not wait for them.
    clones.writes(0, 0);
    assert!(!clones.writes(0, 0) && clones.writes(1, 1));
}
