//! The beat core: sends beats to peers and grants read leases (design.md sections 4.4 and 5, decisions/0002). It has
//! its own thread, so that a busy data core never makes a node look dead.
//!
//! ```text
//!  data core -- BeatOrder: progress, stop granting, settled exceptions ---------> beats
//!            <-- BeatNews: beats and replies received, exceptions in force ------
//! ```
//! Rules:
//! - beats and their replies use dedicated connections, which carry no data;
//! - a beat carries how long the sender's data core has been stalled, and the receiver backdates it by that much: a
//!   live beat thread does not prove that the node serves;
//! - an order to stop granting is in force once the beat core has handled it. The beat core then reports when the last
//!   grant without the exception expires, and the data core confirms no adoption before that;
//! - the grants of this node's previous process are unknown, so a full grant is assumed to begin at startup;
//! - a peer that is not monitored gets beats only while it asks for them with its own. They are marked as passive, and
//!   ask for none: otherwise two nodes would keep each other beating;
//! - beats also show whether a path is slow or lossy (`quality.rs`). Leases ignore that.
//!
//! The data core decides which peers count as silent, and which reads a lease covers.

use crate::context::NodeIdentity;
use crate::erased::forget;
use crate::lease::{BeatAnswer, EXCEPTIONS_MAX, Exceptions};
use crate::quality::{Quality, WINDOW};
use crate::timing::NodeTiming;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;
use ashlar_types::message::cluster::PoorPath;
use ashlar_types::message::data::{DataMessage, Network};
use ashlar_types::{ChunkId, Epoch, NodeId, StoreId, Time, VolumeId};
use core::time::Duration;

/// Number of sent beats that are remembered. A reply to an older one is too late to renew a lease.
const BEATS_KEPT: usize = 8;
/// How long a peer gets beats after it has last asked for them.
const ASKED_FOR: Duration = Duration::from_secs(3);

/// The parts of the number in a `Beat` (wire.md). Its reply has only the count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct BeatNumber {
    /// Counts the beats of the sender's process.
    count: u64,
    /// The sender does not monitor the receiver, and asks for no beats in return.
    is_passive: bool,
}

impl BeatNumber {
    const PASSIVE_FLAG: u64 = 1 << 63;

    const fn encode(self) -> u64 {
        self.count | if self.is_passive { Self::PASSIVE_FLAG } else { 0 }
    }

    const fn decode(number: u64) -> Self {
        Self { count: number & !Self::PASSIVE_FLAG, is_passive: number & Self::PASSIVE_FLAG != 0 }
    }
}

/// A command from the data core to the beat core.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BeatOrder {
    /// The data core is alive. Beats carry this node state.
    Progress {
        /// When the data core last ran.
        at: Time,
        /// Stores that are low on free space.
        short_of_space: Vec<StoreId>,
        /// Its stream to the control plane is open.
        has_control: bool,
    },
    /// Exclude the chunk from the peer's future leases: under this epoch another node is primary.
    Except {
        /// Sequence number, echoed by [`BeatEvent::Excepted`].
        number: u64,
        /// The former primary.
        peer: NodeId,
        /// The chunk.
        chunk: ChunkId,
        /// The epoch in which the peer is no longer primary.
        epoch: Epoch,
    },
    /// This node has adopted the epochs of the peer's exceptions: the next beat tells the peer.
    Settled {
        /// The granter.
        peer: NodeId,
        /// Chunks and adopted epochs.
        adopted: Vec<(ChunkId, Epoch)>,
    },
    /// No node has a replica of this volume any more, so its exceptions are dropped. Holders would settle only a few
    /// hundred per second, and get no lease until then.
    Ended(VolumeId),
    /// The data core needs no beats from these peers. Replaces the previous set.
    Unmonitored(BTreeSet<NodeId>),
}

/// An event from the beat core to the data core.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BeatEvent {
    /// The order to stop granting with this number is in force.
    Excepted {
        /// The number of the order.
        number: u64,
        /// The chunk.
        chunk: ChunkId,
        /// Until then an earlier grant may cover the chunk.
        until: Time,
    },
    /// A peer has sent a beat.
    Heard {
        /// The peer.
        node: NodeId,
        /// Over this network.
        network: Network,
        /// When the peer's data core last ran, by this node's clock.
        at: Time,
        /// The peer's stores that are low on free space.
        short_of_space: Vec<StoreId>,
        /// The peer's stream to the control plane is open.
        has_control: bool,
    },
    /// A beat of this node was answered.
    Answered {
        /// The peer.
        node: NodeId,
        /// Over this network.
        network: Network,
        /// When the reply arrived.
        at: Time,
        /// The beat that was answered. None if it is too old to renew a lease.
        answer: Option<BeatAnswer>,
        /// Whether the lease is renewed.
        granted: bool,
        /// Chunks that the lease does not cover.
        except: Vec<(ChunkId, Epoch)>,
    },
    /// A path's quality, from the beats of the last half minute. Repeated every 5 s.
    Measured {
        /// The peer.
        node: NodeId,
        /// Over this network.
        network: Network,
        /// The path's problem, if any.
        poor: Option<PoorPath>,
    },
}

/// Inputs of the beat core.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BeatInput {
    /// Sends a beat. Due every [`NodeTiming::beat`], also if the last one was late.
    Tick,
    /// A frame of a peer.
    Frame(NodeId, Network, DataMessage),
    /// The connection for beats that this node dialled is up.
    LinkUp(NodeId, Network),
    /// That connection is lost.
    LinkDown(NodeId, Network),
    /// TCP counters of that connection, about once per second. Without them no packet loss is detected.
    Packets {
        /// The peer.
        node: NodeId,
        /// Over this network.
        network: Network,
        /// Packets sent since the connection was established.
        sent: u32,
        /// How many of these were retransmissions.
        resent: u32,
    },
    /// An order of the data core.
    Order(BeatOrder),
}

/// Effects of the beat core.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BeatEffect {
    /// Send a message over the beat connection; drop it if there is none.
    Send(NodeId, Network, DataMessage),
    /// Hand this to the data core.
    Tell(BeatEvent),
}

/// The lease that this node has granted to a peer.
#[derive(Debug, Default)]
struct PeerGrant {
    until: Time,
    except: BTreeMap<ChunkId, Epoch>,
}

/// The stores that a beat has reported as full.
#[derive(Debug, Default)]
struct PeerSpace {
    number: u64,
    heard: Time,
    short_of_space: Vec<StoreId>,
}

/// Sends beats to peers and grants read leases.
#[derive(Debug)]
pub struct BeatCore {
    me: NodeIdentity,
    timing: NodeTiming,
    /// When this process began to grant leases.
    started: Time,
    links: BTreeMap<(NodeId, Network), Quality>,
    unmonitored: BTreeSet<NodeId>,
    /// When each peer last sent a beat that was not passive.
    asked: BTreeMap<NodeId, Time>,
    /// Start of the current measurement window of all paths.
    window_began: Time,
    number: u64,
    sent: VecDeque<(u64, Time)>,
    given: BTreeMap<NodeId, PeerGrant>,
    space: BTreeMap<NodeId, PeerSpace>,
    /// Adopted epochs that the next beats report to the granters of exceptions.
    settled: BTreeMap<NodeId, Exceptions>,
    /// When the data core last ran.
    progress: Time,
    short_of_space: Vec<StoreId>,
    has_control: bool,
}

impl BeatCore {
    /// The beat core of a process that starts now.
    #[must_use]
    pub const fn new(now: Time, me: NodeIdentity, timing: NodeTiming) -> Self {
        Self {
            me,
            timing,
            started: now,
            links: BTreeMap::new(),
            unmonitored: BTreeSet::new(),
            asked: BTreeMap::new(),
            window_began: now,
            number: 0,
            sent: VecDeque::new(),
            given: BTreeMap::new(),
            space: BTreeMap::new(),
            settled: BTreeMap::new(),
            progress: now,
            short_of_space: Vec::new(),
            has_control: false,
        }
    }

    /// Handles one input. Spurious inputs are harmless.
    pub fn handle(&mut self, now: Time, input: BeatInput, out: &mut Vec<BeatEffect>) {
        match input {
            BeatInput::Tick => {
                self.beat(now, false, out);
                if now.since(self.window_began) >= WINDOW {
                    self.window_began = now;
                    self.report_path_quality(now, out);
                }
            }
            BeatInput::Frame(from, network, message) => {
                self.on_frame(now, from, network, message, out);
            }
            BeatInput::LinkUp(node, network) => {
                self.links.insert((node, network), Quality::default());
            }
            BeatInput::LinkDown(node, network) => {
                self.links.remove(&(node, network));
            }
            BeatInput::Packets { node, network, sent, resent } => {
                if let Some(path) = self.links.get_mut(&(node, network)) {
                    path.on_packets(sent, resent);
                }
            }
            BeatInput::Order(order) => self.on_order(now, order, out),
        }
    }

    fn on_order(&mut self, now: Time, order: BeatOrder, out: &mut Vec<BeatEffect>) {
        match order {
            BeatOrder::Progress { at, short_of_space, has_control } => {
                self.progress = self.progress.max(at);
                let is_news = self.short_of_space != short_of_space;
                (self.short_of_space, self.has_control) = (short_of_space, has_control);
                if is_news {
                    // Primaries must learn that a store is full before it acknowledges writes that use its spare slots.
                    self.beat(now, true, out);
                }
            }
            BeatOrder::Except { number, peer, chunk, epoch } => {
                let given = self.given.entry(peer).or_default();
                let known = given.except.entry(chunk).or_default();
                *known = (*known).max(epoch);
                let until = given.until.max(self.started + self.timing.lease_granted);
                out.push(BeatEffect::Tell(BeatEvent::Excepted { number, chunk, until }));
            }
            BeatOrder::Settled { peer, adopted } => {
                self.settled.insert(peer, adopted);
            }
            BeatOrder::Unmonitored(peers) => self.unmonitored = peers,
            BeatOrder::Ended(volume) => {
                self.given.values_mut().for_each(|given| forget(&mut given.except, volume));
            }
        }
    }

    /// Whether a peer gets regular beats.
    #[must_use]
    pub fn beats_to(&self, now: Time, peer: NodeId) -> bool {
        !self.unmonitored.contains(&peer)
            || self.asked.get(&peer).is_some_and(|at| now.since(*at) < ASKED_FOR)
    }

    /// Sends a beat over each network.
    fn beat(&mut self, now: Time, to_all: bool, out: &mut Vec<BeatEffect>) {
        self.number += 1;
        self.sent.push_back((self.number, now));
        if self.sent.len() > BEATS_KEPT {
            self.sent.pop_front();
        }
        // If the beat is lost, the granter lists the exceptions again, and the data core repeats the order.
        let settled = core::mem::take(&mut self.settled);
        let behind = now.since(self.progress).as_millis();
        for (node, network) in
            self.links.keys().filter(|(node, _)| to_all || self.beats_to(now, *node))
        {
            let is_passive = self.unmonitored.contains(node);
            let message = DataMessage::Beat {
                number: BeatNumber { count: self.number, is_passive }.encode(),
                adopted: settled.get(node).cloned().unwrap_or_default(),
                short_of_space: self.short_of_space.clone(),
                has_control: self.has_control,
                behind_millis: u32::try_from(behind).unwrap_or(u32::MAX),
            };
            out.push(BeatEffect::Send(*node, *network, message));
        }
    }

    /// Reports the quality of each path over the last windows.
    fn report_path_quality(&mut self, now: Time, out: &mut Vec<BeatEffect>) {
        for ((node, network), path) in &mut self.links {
            let (node, network, poor) = (*node, *network, path.end_window(now));
            out.push(BeatEffect::Tell(BeatEvent::Measured { node, network, poor }));
        }
    }

    fn on_frame(
        &mut self,
        now: Time,
        node: NodeId,
        network: Network,
        message: DataMessage,
        out: &mut Vec<BeatEffect>,
    ) {
        match message {
            DataMessage::Beat { number, adopted, short_of_space, has_control, behind_millis } => {
                let BeatNumber { count: number, is_passive } = BeatNumber::decode(number);
                if !is_passive {
                    self.asked.insert(node, now);
                }
                let (granted, except) = self.grant(now, node, &adopted);
                let (start, clock) = (self.me.start, now);
                let reply = DataMessage::BeatReply { number, start, clock, granted, except };
                out.push(BeatEffect::Send(node, network, reply));
                let at = now - Duration::from_millis(behind_millis.into());
                let short_of_space = self.latest_space_report(now, node, number, short_of_space);
                let news = BeatEvent::Heard { node, network, at, short_of_space, has_control };
                out.push(BeatEffect::Tell(news));
            }
            DataMessage::BeatReply { number, start, clock, granted, except } => {
                let beat = self.sent.iter().find(|(sent, _)| *sent == number);
                // A forgotten beat took at least as long as the oldest remembered one.
                if let Some((_, sent)) = beat.or(self.sent.front())
                    && let Some(path) = self.links.get_mut(&(node, network))
                {
                    path.on_answer(now.since(*sent));
                }
                let (at, answer) =
                    (now, beat.map(|(_, sent)| BeatAnswer { sent: *sent, start, clock }));
                let news = BeatEvent::Answered { node, network, at, answer, granted, except };
                out.push(BeatEffect::Tell(news));
            }
            _not_a_beat => {}
        }
    }

    /// A peer's latest report on its stores: later beats on one network may overtake a beat on the other. Beat numbers
    /// restart with each process, so a higher number takes precedence only briefly, and only over a report that a store
    /// has free space.
    fn latest_space_report(
        &mut self,
        now: Time,
        peer: NodeId,
        number: u64,
        short_of_space: Vec<StoreId>,
    ) -> Vec<StoreId> {
        let last = self.space.entry(peer).or_default();
        if number >= last.number || now.since(last.heard) >= self.timing.silence {
            *last = PeerSpace { number, heard: now, short_of_space };
        } else {
            last.short_of_space.retain(|store| !short_of_space.contains(store));
            last.short_of_space.extend(short_of_space);
            last.short_of_space.sort_unstable();
        }
        last.short_of_space.clone()
    }

    /// Renews a peer's lease. Returns whether it was renewed, and the chunks that it does not cover.
    fn grant(
        &mut self,
        now: Time,
        peer: NodeId,
        settled: &[(ChunkId, Epoch)],
    ) -> (bool, Exceptions) {
        let given = self.given.entry(peer).or_default();
        for (chunk, epoch) in settled {
            if given.except.get(chunk).is_some_and(|except| epoch >= except) {
                given.except.remove(chunk);
            }
        }
        let granted = given.except.len() <= EXCEPTIONS_MAX;
        if granted {
            given.until = given.until.max(now + self.timing.lease_granted);
        }
        let except = given.except.iter().take(EXCEPTIONS_MAX);
        (granted, except.map(|(chunk, epoch)| (*chunk, *epoch)).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_top_bit_of_a_number_marks_a_passive_beat() {
        for (wire, is_passive) in [(7, false), (0x8000_0000_0000_0007, true)] {
            let number = BeatNumber { count: 7, is_passive };
            assert_eq!((number.encode(), BeatNumber::decode(wire)), (wire, number));
        }
    }
}
