//! Released names, as aliases of today's. Each is re-exported at its released path.

pub use crate::blocks::BlockChecksums as Sums;
pub use crate::limit::BLOCK_STATUS_BLOCKS_MAX as SURVEY_BLOCKS_MAX;
pub use crate::message::data::RequestFence as Stamp;

#[doc(hidden)]
impl crate::message::cluster::ReplicaState {
    #[must_use]
    pub const fn is_unfit(self) -> bool {
        self.is_unusable()
    }
}
