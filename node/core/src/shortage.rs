//! How a beat says what a store has no space for. It has only one list of store ids, so the id says it (wire.md).
//!
//! Any id can be the inverse of another. So the list cannot be decoded by itself, only searched for a known store.

use ashlar_types::StoreId;

/// Why a store takes no first writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Shortage {
    /// It is low on free space, and takes no fills either.
    Full,
    /// It has reached its write limit. It still takes fills, so that its replicas are resynced after a restart.
    AtWriteLimit,
}

impl Shortage {
    /// How a beat lists a store with this shortage.
    pub(crate) const fn encode(self, store: StoreId) -> StoreId {
        match self {
            Self::Full => store,
            Self::AtWriteLimit => StoreId(!store.0),
        }
    }

    /// Whether the list of a beat says that a store has this shortage.
    pub(crate) fn is_listed(self, store: StoreId, listed: &[StoreId]) -> bool {
        listed.contains(&self.encode(store))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_store_at_its_write_limit_is_listed_with_its_id_inverted() {
        let listed = [StoreId(1), StoreId(0xffff_ffff_ffff_ffff_ffff_ffff_ffff_fffd)];
        let stores_with =
            |shortage: Shortage| [1, 2].map(|id| shortage.is_listed(StoreId(id), &listed));
        assert_eq!(stores_with(Shortage::Full), [true, false]);
        assert_eq!(stores_with(Shortage::AtWriteLimit), [false, true]);
    }
}
