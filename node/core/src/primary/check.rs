//! The primary's invariants.

use super::Primary;
use crate::durable::ReplicaDurable;

impl Primary {
    /// Panics if this primary's state is inconsistent. Cheap enough for every event.
    ///
    /// # Panics
    /// On a broken invariant: continuing could acknowledge unsafe writes.
    pub(crate) fn check(&self, durable: &ReplicaDurable) {
        let config = &durable.config;
        let chunk = config.chunk;
        assert!(
            config.primary == durable.replica,
            "{chunk}: acts as primary but is not the configured primary"
        );
        assert!(self.term.elected == config.elected, "{chunk}: its term is from another election");
        assert!(self.term <= durable.term, "{chunk}: its own term is not durable");
        assert!(
            self.committed <= durable.last.max(durable.committed),
            "{chunk}: committed beyond the last write"
        );
        for follower in self.followers.iter() {
            let replica = follower.replica;
            assert!(replica != durable.replica, "{chunk}: the primary is its own follower");
            assert!(
                config.is_in_sync(replica) || config.is_learner(replica),
                "{chunk}: replicates to a replica that is not in the configuration"
            );
            assert!(
                follower.acked <= durable.last,
                "{chunk}: a follower acknowledged beyond the last write"
            );
            assert!(
                follower.fill.is_none() || config.is_learner(replica),
                "{chunk}: fills a replica that is not a learner"
            );
        }
        self.check_writes(durable);
        self.reads.check();
    }

    fn check_writes(&self, durable: &ReplicaDurable) {
        let chunk = durable.config.chunk;
        let bytes: usize = self.in_flight.iter().map(|write| write.data.data.len()).sum();
        assert!(bytes == self.in_flight_bytes, "{chunk}: bytes in flight are miscounted");
        let bytes: usize = self.waiting.iter().map(|request| request.what.bytes()).sum();
        assert!(bytes == self.waiting_bytes, "{chunk}: waiting bytes are miscounted");
        let mut expected = self.in_flight.front().map(|write| write.lsn);
        for write in &self.in_flight {
            assert!(Some(write.lsn) == expected, "{chunk}: a gap among the writes in flight");
            assert!(write.lsn.term == self.term, "{chunk}: a write of another term in flight");
            assert!(
                write.lsn > self.committed || write.reply.is_none(),
                "{chunk}: a committed write was not acknowledged to its client"
            );
            expected = Some(write.lsn.next());
        }
        if let Some(newest) = self.in_flight.back() {
            assert!(newest.lsn == durable.last, "{chunk}: the newest write is not in flight");
        }
        if self.is_serving() {
            assert!(durable.last.term == self.term, "{chunk}: serves without an open term");
            assert!(
                self.committed.term == self.term,
                "{chunk}: serves before its opening is committed"
            );
        } else {
            assert!(self.reads.len() == 0, "{chunk}: has reads in progress before it is serving");
        }
        assert!(
            self.withheld.is_empty() || !durable.config.may_acknowledge(),
            "{chunk}: withholds an acknowledgement although enough replicas are in sync"
        );
    }
}
