//! Stores that their node cannot use, as `status`, `health` and `node` show them.

use ashlar_proto::v1;
use serde::Serialize;

use crate::render::date;

/// Printable view of a failed store.
#[derive(Debug, Serialize)]
pub(super) struct FailedStoreView {
    id: String,
    folder: String,
    error: String,
    since_unix_millis: u64,
}

impl From<&v1::FailedStore> for FailedStoreView {
    fn from(failed: &v1::FailedStore) -> Self {
        let v1::FailedStore { folder, error, store, since_unix_millis } = failed.clone();
        Self { id: store, folder, error, since_unix_millis }
    }
}

impl super::NodeView {
    /// One sentence for each failed store.
    pub(crate) fn failed_store_sentences(&self) -> impl Iterator<Item = String> {
        self.failed_stores.iter().map(
            |FailedStoreView { folder, error, since_unix_millis, .. }| {
                format!(
                    "{} cannot use its store in {folder} since {}: {error}",
                    self.id,
                    date(*since_unix_millis)
                )
            },
        )
    }
}
