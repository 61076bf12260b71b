//! The data core and the beat core of a node as one value, for the simulator and for tests. Messages between the two
//! arrive at once, unless the data core is stalled.

use crate::beats::{BeatCore, BeatEffect, BeatEvent, BeatInput};
use crate::context::NodeIdentity;
use crate::durable::DurableState;
use crate::input::NodeInput;
use crate::machine::DataCore;
use crate::outbox::{Endpoint, NodeEffect, NodeOutbox};
use crate::timing::NodeTiming;
use alloc::vec::Vec;
use ashlar_types::message::data::{DataMessage, Network};
use ashlar_types::message::peer::PeerMessage;
use ashlar_types::{NodeId, StoreId, Time};
use core::ops::Deref;
use core::time::Duration;

/// A node.
#[derive(Debug)]
pub struct NodeCore {
    data: DataCore,
    beats: BeatCore,
    /// The timer of the beat core: its interval, and when it last fired.
    beat_interval: Duration,
    last_beat: Time,
    /// Input for the data core, buffered while it was stalled.
    news: Vec<BeatEvent>,
    /// The data core is stalled.
    stalled: bool,
}

impl NodeCore {
    /// As [`DataCore::new`].
    #[must_use]
    pub fn new(
        now: Time,
        me: NodeIdentity,
        timing: NodeTiming,
        recovered: impl IntoIterator<Item = (StoreId, DurableState)>,
        out: &mut NodeOutbox,
    ) -> Self {
        let data = DataCore::new(now, me, timing, recovered, out);
        let beats = BeatCore::new(now, me, timing);
        let mut node = Self {
            data,
            beats,
            beat_interval: timing.beat,
            last_beat: now,
            news: Vec::new(),
            stalled: false,
        };
        node.exchange(now, out);
        node
    }

    /// Dispatches an input to its core. While the data core is stalled, only input for the beat core is allowed
    /// ([`Self::is_for_beats`]), and ticks reach only the beat core.
    ///
    /// # Panics
    /// On any other input while the data core is stalled: the caller must buffer it.
    pub fn handle(&mut self, now: Time, input: NodeInput, out: &mut NodeOutbox) {
        assert!(!self.stalled || Self::is_for_beats(&input), "an input for a stalled core");
        match input {
            NodeInput::Frame {
                from: Endpoint::Peer(node, network),
                message: message @ (DataMessage::Beat { .. } | DataMessage::BeatReply { .. }),
            } => self.beat(now, BeatInput::Frame(node, network, message), out),
            NodeInput::Tick => {
                // The data core runs first, so that this beat reports the exceptions that it settles.
                if !self.stalled {
                    self.data.handle(now, NodeInput::Tick, out);
                    self.exchange(now, out);
                }
                if now.since(self.last_beat) >= self.beat_interval {
                    self.last_beat = now;
                    self.beat(now, BeatInput::Tick, out);
                }
            }
            NodeInput::LinkUp { node, network, process } => {
                self.beat(now, BeatInput::LinkUp(node, network), out);
                self.data.handle(now, NodeInput::LinkUp { node, network, process }, out);
            }
            NodeInput::LinkDown { node, network, refused } => {
                self.beat(now, BeatInput::LinkDown(node, network), out);
                self.data.handle(now, NodeInput::LinkDown { node, network, refused }, out);
            }
            other => self.data.handle(now, other, out),
        }
        self.exchange(now, out);
    }

    /// As [`DataCore::complete`].
    pub fn complete(&mut self, to: NodeId, released: DataMessage) -> PeerMessage {
        self.data.complete(to, released)
    }

    /// Passes on the TCP counters of the beat connection to a peer: packets sent, and how many were retransmissions.
    pub fn count_packets(
        &mut self,
        now: Time,
        (node, network): (NodeId, Network),
        (sent, resent): (u32, u32),
    ) {
        let input = BeatInput::Packets { node, network, sent, resent };
        // The result is reported on the next tick.
        self.beats.handle(now, input, &mut Vec::new());
    }

    /// Whether an input is allowed while the data core is stalled.
    #[must_use]
    pub const fn is_for_beats(input: &NodeInput) -> bool {
        matches!(
            input,
            NodeInput::Tick
                | NodeInput::Frame {
                    message: DataMessage::Beat { .. } | DataMessage::BeatReply { .. },
                    ..
                }
        )
    }

    /// Stalls the data core, or lets it run again: it handles what it missed with the next input.
    pub const fn stall(&mut self, stalled: bool) {
        self.stalled = stalled;
    }

    /// Whether the data core is stalled.
    #[must_use]
    pub const fn is_stalled(&self) -> bool {
        self.stalled
    }

    fn beat(&mut self, now: Time, input: BeatInput, out: &mut NodeOutbox) {
        let mut effects = Vec::new();
        self.beats.handle(now, input, &mut effects);
        for effect in effects {
            match effect {
                BeatEffect::Send(node, network, message) => {
                    out.push(NodeEffect::Send { to: Endpoint::Peer(node, network), message });
                }
                BeatEffect::Tell(news) => self.news.push(news),
            }
        }
    }

    /// Exchanges messages between the two cores until there are none left.
    fn exchange(&mut self, now: Time, out: &mut NodeOutbox) {
        loop {
            let orders: Vec<_> = out.drain_orders().collect();
            let news = if self.stalled { Vec::new() } else { core::mem::take(&mut self.news) };
            if orders.is_empty() && news.is_empty() {
                return;
            }
            for order in orders {
                self.beat(now, BeatInput::Order(order), out);
            }
            for news in news {
                self.data.handle(now, NodeInput::Beats(news), out);
            }
        }
    }
}

impl Deref for NodeCore {
    type Target = DataCore;
    fn deref(&self) -> &DataCore {
        &self.data
    }
}
