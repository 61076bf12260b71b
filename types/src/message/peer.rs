//! A message between two nodes, as the cores see it.
//!
//! [`DataMessage`] is released, so its variants cannot gain a field. A new field goes into [`PeerMessage`] instead. A
//! message without such a field is sent as its released frame, and any other inside an `Extended` frame (wire.md).

use crate::message::data::DataMessage;
use crate::message::history_table::HistoryTable;
use alloc::boxed::Box;

/// A released message, with the fields that were added since.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct PeerMessage {
    /// The released part. It has no content if any other field is set.
    pub released: DataMessage,
    /// The history of the sender's replica, from feature level 5.
    pub history_table: Option<Box<HistoryTable>>,
}

impl From<DataMessage> for PeerMessage {
    fn from(released: DataMessage) -> Self {
        Self { released, history_table: None }
    }
}

impl PeerMessage {
    /// Whether it needs an `Extended` frame.
    #[must_use]
    pub const fn is_extended(&self) -> bool {
        self.history_table.is_some()
    }
}
