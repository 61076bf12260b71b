//! A pack: blocks of one segment in zstd frames, followed by their index.

use super::{BLOCK, Digest, ObjectName, digest, seal};
use bytes::Bytes;
use prost::Message;
use std::io;

/// Blocks in a frame: 256 KiB, the least that a read must fetch.
pub(super) const FRAME_BLOCKS: usize = 64;
/// Most bytes of a pack's frames: a segment that does not compress, with one frame for each block.
pub(super) const PACK_BYTES_MAX: u32 = 66 << 20;
/// Most bytes of an index.
pub(super) const INDEX_BYTES_MAX: u32 = 1 << 20;
/// The fastest regular level: compression must keep up with a disk.
const ZSTD_LEVEL: i32 = 1;

/// What a manifest knows of a pack. It is named by the digest of its index, which holds those of its blocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct PackRef {
    pub(super) segment: u32,
    pub(super) name: ObjectName,
    pub(super) frame_bytes: u32,
    pub(super) index_bytes: u32,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct PackIndex {
    #[prost(uint32, tag = "1")]
    pub(super) segment: u32,
    #[prost(message, repeated, tag = "2")]
    pub(super) frames: Vec<FrameEntry>,
    /// The blocks of the segment that hold data as of this pack: lengths of runs, holes and data in turn.
    #[prost(uint32, repeated, tag = "3")]
    pub(super) runs: Vec<u32>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct FrameEntry {
    #[prost(uint32, tag = "1")]
    pub(super) bytes: u32,
    /// Their numbers in the segment.
    #[prost(uint32, repeated, tag = "2")]
    pub(super) blocks: Vec<u32>,
    /// 16 bytes for each block.
    #[prost(bytes = "vec", tag = "3")]
    pub(super) digests: Vec<u8>,
}

/// A block on its way into a pack.
pub(super) struct NewBlock<'a> {
    pub(super) number: usize,
    pub(super) digest: Digest,
    pub(super) content: &'a [u8],
}

pub(super) type PackFrame = (FrameEntry, Bytes);

/// Numbers within a segment fit in 32 bits.
pub(super) fn narrow(number: impl TryInto<u32>) -> u32 {
    number.try_into().unwrap_or_else(|_| unreachable!("beyond a segment"))
}

pub(super) fn compress(blocks: &[NewBlock<'_>]) -> io::Result<Vec<PackFrame>> {
    let mut compressor = zstd::bulk::Compressor::new(ZSTD_LEVEL)?;
    let mut plain = Vec::with_capacity(FRAME_BLOCKS * BLOCK);
    let frame = |blocks: &[NewBlock<'_>]| {
        plain.clear();
        blocks.iter().for_each(|block| plain.extend_from_slice(block.content));
        let frame = compressor.compress(&plain)?.into_boxed_slice();
        let entry = FrameEntry {
            bytes: narrow(frame.len()),
            blocks: blocks.iter().map(|block| narrow(block.number)).collect(),
            digests: blocks.iter().flat_map(|block| block.digest).collect(),
        };
        Ok((entry, frame.into()))
    };
    blocks.chunks(FRAME_BLOCKS).map(frame).collect()
}

/// The parts of a pack, and its entry in a manifest. `present` tells which blocks of the segment hold data.
pub(super) fn assemble(
    (attempt, segment): (u64, u32),
    frames: Vec<PackFrame>,
    present: &[bool],
) -> (PackRef, Vec<Bytes>) {
    let (frames, mut parts): (Vec<FrameEntry>, Vec<Bytes>) = frames.into_iter().unzip();
    let first_hole = (present.first() == Some(&true)).then_some(0);
    let runs =
        first_hole.into_iter().chain(present.chunk_by(bool::eq).map(|run| narrow(run.len())));
    let frame_bytes = frames.iter().map(|frame| frame.bytes).sum();
    let index = seal(&PackIndex { segment, frames, runs: runs.collect() });
    let name = ObjectName { attempt, digest: digest(&index) };
    let pack = PackRef { segment, name, frame_bytes, index_bytes: narrow(index.len()) };
    parts.push(index);
    (pack, parts)
}
