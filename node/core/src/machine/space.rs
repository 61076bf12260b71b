//! Follows how full the stores are, and tells the peers at once.

use super::DataCore;
use crate::outbox::NodeOutbox;
use crate::stores::StoreContext;
use ashlar_types::{StoreId, Time};

impl DataCore {
    pub(super) fn on_write_limit(&mut self, now: Time, percent: Option<u64>, out: &mut NodeOutbox) {
        for store in self.stores.ids() {
            self.change_space(now, store, |part| part.write_limit = percent, out);
        }
    }

    pub(super) fn on_space(
        &mut self,
        now: Time,
        store: StoreId,
        space: (u64, u64),
        out: &mut NodeOutbox,
    ) {
        self.change_space(now, store, |part| part.space = space, out);
    }

    fn change_space(
        &mut self,
        now: Time,
        store: StoreId,
        change: impl FnOnce(&mut StoreContext),
        out: &mut NodeOutbox,
    ) {
        let Some(part) = self.stores.get_mut(store) else { return };
        let (was_short, told) = (part.is_short_of_space(), part.shortage());
        change(part);
        if part.is_short_of_space() != was_short {
            self.snapshots.give_up_scratch(store, out);
        }
        if part.shortage() != told {
            self.update_beat_core(now, out);
        }
    }
}
