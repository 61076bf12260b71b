//! Describes the restore of a volume that is still being filled from a snapshot.

use ashlar_cli_base::render::bar;
use ashlar_cli_base::size;
use ashlar_proto::v1;
use serde::Serialize;

#[derive(Debug, Serialize)]
pub(super) struct RestoreView {
    snapshot: String,
    /// It can be attached.
    prepared: bool,
    /// Null: not reported to this leader yet.
    absent_bytes: Option<u64>,
    waits_for: String,
}

impl From<v1::VolumeRestore> for RestoreView {
    fn from(
        v1::VolumeRestore { source, prepared, absent_bytes, waits_for, .. }: v1::VolumeRestore,
    ) -> Self {
        Self { snapshot: source, prepared, absent_bytes, waits_for }
    }
}

impl RestoreView {
    pub(super) fn sentence(&self, size_bytes: u64) -> String {
        let stage = match self.absent_bytes {
            _ if !self.prepared => "being prepared".to_owned(),
            None => "usable".to_owned(),
            Some(left) => {
                format!(
                    "usable, {} {} left",
                    bar(size_bytes.saturating_sub(left), size_bytes),
                    size::show(left)
                )
            }
        };
        let waits = if self.waits_for.is_empty() { "" } else { "; it waits: " };
        format!("restoring from {}: {stage}{waits}{}", self.snapshot, self.waits_for)
    }
}
