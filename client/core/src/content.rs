//! The result of a request in bytes, extracted from the blocks that nodes returned.

use crate::narrow::narrow;
use crate::op::ReadPiece;
use alloc::vec::Vec;
use ashlar_types::{BLOCK_SIZE, BlockChecksums, BlockData};
use bytes::Bytes;

/// The result of a read; empty for other requests.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Content {
    /// Pieces in order, without gaps.
    pub pieces: Vec<Piece>,
}

/// Part of a read's result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Piece {
    /// Bytes.
    pub len: u32,
    /// The bytes; `None` reads as zero. Empty in the answer to a status query.
    pub data: Option<Bytes>,
}

impl Content {
    /// Bytes in all.
    #[must_use]
    pub fn len(&self) -> usize {
        self.pieces.iter().map(|piece| piece.len as usize).sum()
    }

    /// Whether the content is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.pieces.is_empty()
    }

    /// The content as one buffer; copies only if there are several pieces, or holes.
    #[must_use]
    pub fn into_bytes(self) -> Bytes {
        if let [Piece { data: Some(data), .. }] = self.pieces.as_slice() {
            return data.clone();
        }
        let mut whole = Vec::with_capacity(self.len());
        for piece in self.pieces {
            match piece.data {
                Some(data) => whole.extend_from_slice(&data),
                None => whole.resize(whole.len() + piece.len as usize, 0),
            }
        }
        Bytes::from(whole)
    }

    /// The bytes `skip..skip + len` of what was read.
    pub(crate) fn of_read(pieces: Vec<ReadPiece>, mut skip: usize, mut len: usize) -> Self {
        let mut content = Self { pieces: Vec::with_capacity(pieces.len()) };
        for piece in pieces {
            runs(&piece.data, &mut |bytes, data| {
                let from = skip.min(bytes);
                skip -= from;
                let take = (bytes - from).min(len);
                if take == 0 {
                    return;
                }
                len -= take;
                content.push(take, data.map(|data| data.slice(from..from + take)));
            });
        }
        content
    }

    /// Data and holes within the bytes `skip..skip + len`, given the runs of blocks that have data.
    pub(crate) fn of_block_status(runs: &[(u32, u32)], skip: usize, len: usize) -> Self {
        let mut content = Self::default();
        let (mut at, end) = (skip, skip + len);
        let mut push = |to: usize, data: Option<Bytes>| {
            let to = to.min(end);
            if at < to {
                content.push(to - at, data);
                at = to;
            }
        };
        for (first, count) in runs {
            let start = *first as usize * BLOCK_SIZE;
            push(start, None);
            push(start + *count as usize * BLOCK_SIZE, Some(Bytes::new()));
        }
        push(end, None);
        content
    }

    /// Appends a piece, merging adjacent holes.
    fn push(&mut self, len: usize, data: Option<Bytes>) {
        // A request is at most 4 GiB.
        let len: u32 = narrow(len);
        match (self.pieces.last_mut(), &data) {
            (Some(last), None) if last.data.is_none() => last.len += len,
            _ => self.pieces.push(Piece { len, data }),
        }
    }
}

/// Calls `each` for every run of data blocks or holes, with its length in bytes.
fn runs(data: &BlockData, each: &mut dyn FnMut(usize, Option<Bytes>)) {
    let count = data.range.count as usize;
    match &data.sums {
        BlockChecksums::Holes => each(count * BLOCK_SIZE, None),
        BlockChecksums::Full(_) => each(count * BLOCK_SIZE, Some(data.data.clone())),
        BlockChecksums::Mixed(sums) => {
            let mut at = 0;
            for run in sums.chunk_by(|a, b| a.is_some() == b.is_some()) {
                let bytes = run.len() * BLOCK_SIZE;
                if matches!(run.first(), Some(Some(_))) {
                    each(bytes, Some(data.data.slice(at..at + bytes)));
                    at += bytes;
                } else {
                    each(bytes, None);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec;

    #[test]
    fn holes_read_as_zero_and_one_piece_is_not_copied() {
        let data = Bytes::from(vec![7; 8]);
        let one = Content { pieces: vec![Piece { len: 8, data: Some(data.clone()) }] };
        assert_eq!(one.into_bytes().as_ptr(), data.as_ptr());
        let hole = Piece { len: 2, data: None };
        let two = Content { pieces: vec![Piece { len: 8, data: Some(data) }, hole] };
        assert_eq!(&two.into_bytes()[..], [7, 7, 7, 7, 7, 7, 7, 7, 0, 0]);
    }

    #[test]
    fn runs_of_data_and_holes_have_the_length_of_their_blocks() {
        let runs_of = |count, sums, data_blocks: usize| {
            let range = ashlar_types::BlockRange::new(5, count);
            let data = Bytes::from(vec![7; data_blocks * BLOCK_SIZE]);
            let mut found = Vec::new();
            runs(&BlockData { range, sums, data }, &mut |bytes, data| {
                found.push((bytes, data.map(|data| data.len())));
            });
            found
        };
        let (one, two, three) = (BLOCK_SIZE, 2 * BLOCK_SIZE, 3 * BLOCK_SIZE);
        assert_eq!(runs_of(3, BlockChecksums::Holes, 0), [(three, None)]);
        assert_eq!(runs_of(3, BlockChecksums::Full(vec![0; 3].into()), 3), [(three, Some(three))]);
        let mixed = BlockChecksums::Mixed(vec![Some(0), Some(0), None, None, None, Some(0)]);
        assert_eq!(runs_of(6, mixed, 3), [(two, Some(two)), (three, None), (one, Some(one))]);
    }
}
