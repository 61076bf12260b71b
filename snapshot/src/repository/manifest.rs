//! A manifest: which packs hold a snapshot's blocks. It names them all, so there is no chain of snapshots to replay.

use super::catalog::CatalogEntry;
use super::pack::{INDEX_BYTES_MAX, PACK_BYTES_MAX, PackRef};
use super::{BLOCK_BYTES, ObjectName, Repository, SEGMENT_BYTES, damaged, digest, seal, unseal};
use crate::SnapshotError;
use ashlar_proto::v1;
use ashlar_types::VolumeId;
use ashlar_types::limit::VOLUME_BYTES_MAX;
use bytes::{Buf, BufMut};
use prost::Message;

/// Most packs of a segment: a read fetches all their indexes.
pub(super) const PACKS_MAX: usize = 16;
/// Encoded size of a [`PackRef`].
const PACK_REF_BYTES: usize = 36;

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Manifest {
    pub(crate) size: u64,
    /// By segment; within one, oldest first.
    pub(super) packs: Vec<PackRef>,
    pub(crate) doubts: Vec<v1::DoubtfulRange>,
    /// See `UploadSource::basis`.
    pub(crate) basis: Vec<u8>,
    /// When the whole volume was last compared with the repository.
    pub(crate) compared_unix_millis: u64,
    /// Where the next verification on a budget starts.
    pub(crate) verified_to: u64,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct ManifestRecord {
    #[prost(uint64, tag = "1")]
    pub(super) size: u64,
    #[prost(bytes = "vec", tag = "2")]
    pub(super) packs: Vec<u8>,
    #[prost(message, repeated, tag = "3")]
    doubts: Vec<v1::DoubtfulRange>,
    #[prost(bytes = "vec", tag = "4")]
    basis: Vec<u8>,
    #[prost(uint64, tag = "5")]
    compared_unix_millis: u64,
    #[prost(uint64, tag = "6")]
    verified_to: u64,
}

impl Manifest {
    pub(super) fn packs_of(&self, segment: u64) -> &[PackRef] {
        let rest = self.packs_from(segment);
        rest.split_at(rest.partition_point(|pack| u64::from(pack.segment) == segment)).0
    }

    /// The first segment with data, from this one on.
    pub(super) fn next_segment(&self, segment: u64) -> Option<u64> {
        self.packs_from(segment).first().map(|pack| pack.segment.into())
    }

    fn packs_from(&self, segment: u64) -> &[PackRef] {
        self.packs.split_at(self.packs.partition_point(|pack| u64::from(pack.segment) < segment)).1
    }

    /// Cuts off an end that holds no data.
    pub(crate) fn shorten(&mut self, size: u64) {
        self.size = size;
        for doubt in &mut self.doubts {
            let end = size.min(doubt.offset + doubt.length);
            doubt.offset = doubt.offset.min(size);
            doubt.length = end - doubt.offset;
        }
    }

    fn encode(&self) -> ManifestRecord {
        let mut packs = Vec::with_capacity(self.packs.len() * PACK_REF_BYTES);
        for pack in &self.packs {
            packs.put_u32_le(pack.segment);
            packs.put_u64_le(pack.name.attempt);
            packs.put_slice(&pack.name.digest);
            packs.put_u32_le(pack.frame_bytes);
            packs.put_u32_le(pack.index_bytes);
        }
        let (doubts, basis) = (self.doubts.clone(), self.basis.clone());
        let Self { size, compared_unix_millis, verified_to, .. } = *self;
        ManifestRecord { size, packs, doubts, basis, compared_unix_millis, verified_to }
    }

    pub(super) fn decode(record: ManifestRecord) -> Option<Self> {
        let ManifestRecord { size, packs, doubts, basis, compared_unix_millis, verified_to } =
            record;
        let (rows, rest) = packs.as_chunks::<PACK_REF_BYTES>();
        let is_whole = rest.is_empty();
        let read = |mut row: &[u8]| PackRef {
            segment: row.get_u32_le(),
            name: ObjectName { attempt: row.get_u64_le(), digest: row.get_u128().to_be_bytes() },
            frame_bytes: row.get_u32_le(),
            index_bytes: row.get_u32_le(),
        };
        let packs: Vec<PackRef> = rows.iter().map(|row| read(row)).collect();
        let fits = |pack: &PackRef| {
            u64::from(pack.segment) * SEGMENT_BYTES < size
                && pack.frame_bytes <= PACK_BYTES_MAX
                && (1..=INDEX_BYTES_MAX).contains(&pack.index_bytes)
        };
        let is_valid = is_whole
            && size <= VOLUME_BYTES_MAX
            && size.is_multiple_of(BLOCK_BYTES)
            && packs.iter().all(fits)
            && packs.is_sorted_by_key(|pack| pack.segment)
            && packs.chunk_by(|a, b| a.segment == b.segment).all(|of| of.len() <= PACKS_MAX);
        is_valid.then_some(Self { size, packs, doubts, basis, compared_unix_millis, verified_to })
    }
}

impl Repository {
    pub(crate) async fn manifest(
        &self,
        volume: VolumeId,
        entry: &CatalogEntry,
    ) -> Result<Manifest, SnapshotError> {
        let (name, path) = (entry.manifest(), entry.manifest().path(volume));
        let bytes = self.get_bytes(&path).await?.ok_or_else(|| damaged(&path, "is missing"))?;
        if digest(&bytes) != name.digest {
            return Err(damaged(&path, "fails its checksum"));
        }
        Manifest::decode(unseal(&path, &bytes)?).ok_or_else(|| damaged(&path, "is malformed"))
    }

    pub(crate) async fn put_manifest(
        &self,
        volume: VolumeId,
        attempt: u64,
        manifest: &Manifest,
    ) -> Result<ObjectName, SnapshotError> {
        let bytes = seal(&manifest.encode());
        let name = ObjectName { attempt, digest: digest(&bytes) };
        if bytes.len() as u64 > super::RECORD_BYTES_MAX {
            return Err(self.failed("write", &name.path(volume), "the manifest is too large"));
        }
        self.put(&name.path(volume), bytes.into()).await?;
        Ok(name)
    }
}
