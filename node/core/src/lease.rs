//! Read leases between pairs of nodes (design.md 4.4). While a lease is valid, its granter confirms no other primary
//! for the chunks that it covers, so the holder serves their reads without a round trip.
//!
//! ```text
//!  holder (a primary)                              granter (a secondary)
//!     Beat { n, adopted } ------------------------->  given until receipt + 500 ms
//!                         <-- BeatReply { n, start, granted, except } --
//!  held until sending of n + 400 ms
//! ```
//! Rules:
//! - only the reply to a numbered beat renews a lease. The holder counts from sending the beat, the granter from
//!   receiving it, and for longer: the margin covers clocks that drift by 10 % each way;
//! - a lease covers a chunk only if the same granter process has acknowledged the holder's term of that chunk, so that
//!   no process vouches for the state of an earlier one;
//! - a granter that adopts an epoch in which the holder is no longer primary of a chunk excludes the chunk from its
//!   leases, until the holder reports that it has adopted that epoch or a later one. The granter confirms the adoption
//!   only when every lease without this exception has expired. The leases of the granter's previous process are
//!   unknown: a full lease is assumed to begin at startup;
//! - a holder that reports having adopted that epoch serves no more reads of the chunk, so its lease need not expire
//!   first;
//! - leases of a granter whose clock runs faster than the margin allows are not used (`drift.rs`).
//!
//! This file has the holder's side, and the granter's orders to exclude a chunk. `beats.rs` grants the leases.
//! `primary/read.rs` decides which leases a read needs.

use crate::beats::BeatOrder;
use crate::drift::Drift;
use crate::outbox::NodeOutbox;
use crate::timing::NodeTiming;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use ashlar_types::{ChunkId, Epoch, NodeId, StartNumber, Time};

/// Maximum exceptions per message. While there are more, no lease is granted. The holder settles those listed, which
/// makes room for the others.
pub(crate) const EXCEPTIONS_MAX: usize = 64;

/// Chunks, each with the epoch in which another node became its primary.
pub(crate) type Exceptions = Vec<(ChunkId, Epoch)>;

/// The lease that a peer has granted to this node.
#[derive(Debug, Default)]
struct GrantedLease {
    /// Process of the granter.
    start: StartNumber,
    until: Time,
    except: BTreeMap<ChunkId, Epoch>,
}

/// An answer to a beat.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BeatAnswer {
    /// When the beat was sent.
    pub sent: Time,
    /// Process of the granter.
    pub start: StartNumber,
    /// The granter's clock.
    pub clock: Time,
}

/// Delays a replica's confirmation of an epoch with another primary until the former primary's leases have expired.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LeaseWait {
    /// The last order to stop granting that is not in force yet.
    order: Option<u64>,
    /// Until then an earlier lease may be valid.
    until: Time,
    /// The former primary and the epoch that replaced it, if only its lease is awaited.
    only_for: Option<(NodeId, Epoch)>,
}

impl LeaseWait {
    pub(crate) const fn until(until: Time) -> Self {
        Self { order: None, until, only_for: None }
    }

    /// Records an order to stop granting to `holder`, which is not the primary of `epoch`.
    pub(crate) fn ordered(&mut self, now: Time, number: u64, holder: NodeId, epoch: Epoch) {
        self.only_for = self.is_over(now).then_some((holder, epoch));
        self.order = Some(number);
    }

    /// An order is in force; orders take effect one after the other.
    pub(crate) fn on_order_applied(&mut self, number: u64, until: Time) {
        let Some(order) = self.order else { return };
        self.until = self.until.max(until);
        if order <= number {
            self.order = None;
        }
    }

    /// A node has adopted an epoch in which it is not the primary. Returns whether that ends the wait.
    pub(crate) fn stepped_down(&mut self, by: NodeId, adopted: Epoch) -> bool {
        let ends = self.only_for.is_some_and(|(holder, epoch)| holder == by && adopted >= epoch);
        if ends {
            *self = Self::default();
        }
        ends
    }

    pub(crate) fn is_over(&self, now: Time) -> bool {
        self.order.is_none() && now >= self.until
    }
}

/// The leases that this node holds, and its orders to the beat core to exclude chunks.
#[derive(Debug)]
pub(crate) struct Leases {
    /// When this process began to grant.
    started: Time,
    orders: u64,
    held: BTreeMap<NodeId, GrantedLease>,
    /// Clocks of the granters.
    drifts: BTreeMap<NodeId, Drift>,
}

impl Leases {
    pub(crate) const fn new(now: Time) -> Self {
        Self { started: now, orders: 0, held: BTreeMap::new(), drifts: BTreeMap::new() }
    }

    /// The settled exceptions of all peers.
    pub(crate) fn settled_exceptions(
        &self,
        adopted: impl Fn(ChunkId) -> Option<Epoch>,
    ) -> Vec<(NodeId, Exceptions)> {
        let with_some = self.held.iter().filter(|(_, held)| !held.except.is_empty());
        let settled = with_some.map(|(peer, _)| (*peer, self.settled(*peer, &adopted)));
        settled.filter(|(_, settled)| !settled.is_empty()).collect()
    }

    /// The exceptions of a peer whose epochs this node has adopted; `adopted` gives the epoch of its replica of a
    /// chunk. A chunk that this node does not hold is settled too: it cannot serve it.
    fn settled(&self, peer: NodeId, adopted: impl Fn(ChunkId) -> Option<Epoch>) -> Exceptions {
        let Some(held) = self.held.get(&peer) else { return Vec::new() };
        let settled = held.except.iter().filter_map(|(chunk, epoch)| {
            let known = adopted(*chunk).unwrap_or(*epoch);
            (known >= *epoch).then_some((*chunk, known))
        });
        settled.take(EXCEPTIONS_MAX).collect()
    }

    /// Handles a beat reply: renews the lease, counted from when the beat was sent. Returns true if the reply newly
    /// shows that the granter's clock runs too fast.
    pub(crate) fn on_reply(
        &mut self,
        now: Time,
        from: NodeId,
        answer: BeatAnswer,
        granted: bool,
        except: &[(ChunkId, Epoch)],
        timing: &NodeTiming,
    ) -> bool {
        let BeatAnswer { sent, start, clock } = answer;
        let held = self.held.entry(from).or_default();
        if start < held.start {
            return false;
        }
        if start > held.start {
            *held = GrantedLease { start, ..GrantedLease::default() };
        }
        // Replies can be reordered across the two networks. So an exception stays until this node has adopted its
        // epoch.
        for (chunk, epoch) in except {
            let known = held.except.entry(*chunk).or_default();
            *known = (*known).max(*epoch);
        }
        if granted {
            held.until = held.until.max(sent + timing.lease_used);
        }
        self.drifts.entry(from).or_default().on_answer(now, sent, start, clock)
    }

    /// Forgets a peer that has none of its former stores. Its start numbers restart, from a wall clock that may be
    /// behind.
    pub(crate) fn forget_peer(&mut self, peer: NodeId) {
        self.held.remove(&peer);
    }

    /// Forgets exceptions that this node has reported as settled.
    pub(crate) fn forget_settled(&mut self, peer: NodeId, settled: &[(ChunkId, Epoch)]) {
        let Some(held) = self.held.get_mut(&peer) else { return };
        for (chunk, known) in settled {
            if held.except.get(chunk).is_some_and(|epoch| epoch <= known) {
                held.except.remove(chunk);
            }
        }
    }

    /// Whether a lease covers the chunk under `epoch`. It must come from the peer process that acknowledged the term.
    pub(crate) fn covers(
        &self,
        now: Time,
        peer: NodeId,
        start: StartNumber,
        chunk: ChunkId,
        epoch: Epoch,
    ) -> bool {
        self.held.get(&peer).is_some_and(|held| {
            held.start == start
                && now < held.until
                && self.drifts.get(&peer).is_none_or(|drift| drift.is_trusted(now))
                && held.except.get(&chunk).is_none_or(|except| *except <= epoch)
        })
    }

    /// This node has adopted an epoch in which `peer` is no longer primary of the chunk: no new lease may cover it.
    /// Returns what to wait for.
    pub(crate) fn except(
        &mut self,
        peer: NodeId,
        chunk: ChunkId,
        epoch: Epoch,
        out: &mut NodeOutbox,
    ) -> u64 {
        self.orders += 1;
        let number = self.orders;
        out.order(BeatOrder::Except { number, peer, chunk, epoch });
        number
    }

    /// When the last lease that an earlier process of this node granted has expired.
    pub(crate) fn earlier_grants_end(&self, timing: &NodeTiming) -> Time {
        self.started + timing.lease_granted
    }
}
