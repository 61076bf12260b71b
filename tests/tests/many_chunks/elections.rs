//! Whether the control plane keeps its leader.

use std::sync::Mutex;
use std::time::Instant;

use ashlar_tests::cluster::Cluster;
use ashlar_tests::host_stall::{HostStall, StallMonitor};
use ashlar_tests::{is_night, wait};

use super::within;

/// Tracks the control plane's leader by its term, and whether the host stalled when it changed.
pub(super) struct Elections {
    host: StallMonitor,
    seen: Mutex<Seen>,
}

struct Seen {
    /// The last term; 0 before the first one.
    term: u64,
    /// When the term was last requested.
    asked: Instant,
    /// The intervals in which new terms began.
    changes: Vec<(Instant, Instant)>,
}

impl Elections {
    pub(super) fn watch(cluster: &Cluster) -> Self {
        let host = StallMonitor::start(&cluster.folder());
        let seen = Seen { term: 0, asked: Instant::now(), changes: Vec::new() };
        let elections = Self { host, seen: Mutex::new(seen) };
        elections.look(cluster);
        elections
    }

    pub(super) fn look(&self, cluster: &Cluster) {
        let (asked, status) = wait::until("the status", within(), || {
            let asked = Instant::now();
            Some((asked, cluster.status()?))
        });
        self.note(asked, status["term"].as_u64().unwrap());
    }

    /// Records the term of a status that was requested at this instant.
    pub(super) fn note(&self, asked: Instant, term: u64) {
        let mut seen = self.seen.lock().unwrap();
        if term > seen.term {
            let change = (seen.asked, Instant::now());
            if seen.term > 0 {
                seen.changes.push(change);
            }
            seen.term = term;
        }
        // The answer to another client may have been faster.
        if term == seen.term {
            seen.asked = seen.asked.max(asked);
        }
    }

    /// No member was killed, so the leader must not have changed, except once if the host may have caused it. Only
    /// nightly runs check this, because otherwise other tests run concurrently.
    pub(super) fn assert_none(&self) {
        let seen = self.seen.lock().unwrap();
        let cause = |(from, to): &(Instant, Instant)| self.host.between(*from, *to);
        let causes: Vec<Option<HostStall>> = seen.changes.iter().map(cause).collect();
        let are_excused = !is_night() || causes.len() <= 1 && causes.iter().all(Option::is_some);
        assert!(are_excused, "the leader changed; standstills of the host then: {causes:?}");
        for HostStall { what, took, .. } in causes.iter().flatten() {
            eprintln!("the leader changed when {what} stood still for {took:.1?}");
        }
    }
}
