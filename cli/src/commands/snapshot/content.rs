//! Reads a snapshot of either kind in parts of 1 MiB, as it is stored: an encrypted volume gives ciphertext.

use std::time::Instant;

use ashlar_admin::Failure;
use ashlar_admin::internal::LocalContent;
use ashlar_client::Bytes;
use ashlar_proto::v1;

use super::calls::SnapshotCalls;

pub(super) const PART_BYTES: u64 = 1 << 20;
pub(super) const READS_AT_ONCE: usize = 8;

pub(super) struct SnapshotContent<'a> {
    calls: &'a SnapshotCalls,
    /// The work that reads the snapshot, for errors.
    what: &'a str,
    snapshot: &'a v1::Snapshot,
    /// `None` for a backup.
    local: Option<LocalContent>,
    began: Instant,
}

impl<'a> SnapshotContent<'a> {
    pub(super) async fn open(
        calls: &'a SnapshotCalls,
        what: &'a str,
        snapshot: &'a v1::Snapshot,
    ) -> Result<Self, Failure> {
        let local = match snapshot.local {
            true => Some(calls.admin()?.open_local_snapshot(what, snapshot).await?),
            false => None,
        };
        Ok(Self { calls, what, snapshot, local, began: Instant::now() })
    }

    /// The offsets of some parts that hold data, from `start` on, and where to continue unless that was all.
    pub(super) async fn written_parts(
        &self,
        start: u64,
    ) -> Result<(Vec<u64>, Option<u64>), Failure> {
        if let Some(local) = &self.local {
            return local.written_parts(start).await;
        }
        let snapshot = self.snapshot.id.clone();
        let request = v1::DiffSnapshotsRequest { snapshot, offset: start, ..Default::default() };
        let page = self.calls.ask_patiently(self.what, request, self.began).await?;
        let parts = page.ranges.iter().flat_map(|range| {
            range.offset / PART_BYTES..(range.offset + range.length).div_ceil(PART_BYTES)
        });
        let mut offsets: Vec<u64> = parts.map(|part| part * PART_BYTES).collect();
        offsets.dedup();
        Ok((offsets, Some(page.next_offset).filter(|next| *next > 0)))
    }

    /// Reads the part at this offset. What the result lacks of 1 MiB is zeros, or beyond the end.
    pub(super) async fn read(&self, offset: u64) -> Result<Bytes, Failure> {
        let length = PART_BYTES.min(self.snapshot.size_bytes.saturating_sub(offset));
        if let Some(local) = &self.local {
            let Ok(length) = u32::try_from(length) else { unreachable!("a part has 1 MiB") };
            return local.read(offset, length).await;
        }
        let snapshot = self.snapshot.id.clone();
        let request = v1::ReadSnapshotRequest { snapshot, offset, length };
        Ok(self.calls.ask_patiently(self.what, request, self.began).await?.data)
    }
}
