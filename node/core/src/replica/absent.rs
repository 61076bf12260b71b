//! A secondary tracks the writes missed by replicas that leave the in-sync set. If it becomes primary, it can fill them
//! with only those.
//!
//! A replica that leaves has everything committed at that time. Uncommitted writes and all later ones are recorded. The
//! record is valid only if this replica has seen every configuration since: under one that it missed, others may have
//! written without it. Nor is it valid while this replica does not know the committed position, as after a fill until
//! the primary reports it.

use super::Replica;
use crate::context::Context;
use crate::primary::MissedWrites;
use ashlar_types::{BlockRange, ChunkConfig};

impl Replica {
    /// Updates the records before a configuration is adopted.
    pub(super) fn update_missed_writes(&mut self, next: &ChunkConfig, context: &Context<'_>) {
        let (config, me) = (&self.durable.config, self.durable.replica);
        let seen =
            next.epoch == config.epoch.next() && config.is_in_sync(me) && next.is_in_sync(me);
        if !seen || self.durable.suspect || !self.durable.lists_all_uncommitted() {
            return self.absent.clear();
        }
        let may_return = |replica| next.is_learner(replica) || next.is_sound_stale(replica);
        self.absent.retain(|lacks| may_return(lacks.replica()));
        for replica in config.in_sync.iter().filter(|replica| next.is_sound_stale(**replica)) {
            let mut lacks =
                MissedWrites::started_by_secondary(*replica, self.durable.committed, context);
            self.durable.uncommitted.iter().for_each(|entry| lacks.note(entry.range));
            self.absent.push(lacks);
        }
    }

    /// Records a write from the primary as missed by the absent replicas.
    pub(super) fn record_write_for_absent(&mut self, range: BlockRange) {
        self.absent.iter_mut().for_each(|lacks| lacks.note(range));
    }
}
