//! Measures the data sent over a network per second, in total and per node.

use crate::outbox::Endpoint;
use alloc::collections::BTreeMap;
use ashlar_types::{NodeId, Time};
use core::time::Duration;

/// The window over which a rate is measured.
const WINDOW: Duration = Duration::from_secs(1);

/// Throughput counters of one network.
#[derive(Debug)]
pub(super) struct Meter {
    began: Time,
    all: MeterCount,
    by_node: BTreeMap<NodeId, MeterCount>,
}

#[derive(Clone, Copy, Debug, Default)]
struct MeterCount {
    bytes: u64,
    /// In the last window.
    per_second: u64,
}

impl MeterCount {
    const fn end_window(&mut self, millis: u64) {
        self.per_second = self.bytes.saturating_mul(1_000) / millis;
        self.bytes = 0;
    }
}

impl Meter {
    pub(super) const fn new() -> Self {
        let all = MeterCount { bytes: 0, per_second: 0 };
        Self { began: Time::ZERO, all, by_node: BTreeMap::new() }
    }

    pub(super) fn add(&mut self, to: Endpoint, bytes: usize) {
        self.all.bytes += bytes as u64;
        if let Endpoint::Peer(node, _) = to {
            self.by_node.entry(node).or_default().bytes += bytes as u64;
        }
    }

    pub(super) const fn refund(&mut self, bytes: usize) {
        self.all.bytes = self.all.bytes.saturating_sub(bytes as u64);
    }

    /// Time has passed.
    pub(super) fn on_tick(&mut self, now: Time) {
        let passed = now.since(self.began);
        if passed >= WINDOW {
            self.began = now;
            let millis = u64::try_from(passed.as_millis()).unwrap_or(u64::MAX);
            self.all.end_window(millis);
            self.by_node.values_mut().for_each(|count| count.end_window(millis));
        }
    }

    /// Bytes per second in the last window.
    pub(super) const fn per_second(&self) -> u64 {
        self.all.per_second
    }

    /// Bytes per second to one node in the last window.
    pub(super) fn per_second_to(&self, node: NodeId) -> u64 {
        self.by_node.get(&node).map_or(0, |count| count.per_second)
    }
}
