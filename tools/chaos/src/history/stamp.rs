//! Content of test blocks. Each encodes its block number and version, so that a reader detects lost, torn and misplaced
//! writes.
//!
//! A block follows from one word: the version in the upper 56 bits, and the block number, truncated, in the lower 8. An
//! unwritten block is version 0.

use thiserror::Error;

/// Bytes of a block.
pub const BLOCK_BYTES: usize = 4096;

/// Number of blocks that can be told apart.
pub const BLOCKS_MAX: u64 = 1 << 8;

/// Content that no write has produced.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum Damage {
    /// Parts of different writes, or not a whole block.
    #[error("block {0} is torn")]
    Torn(u64),
    /// The content of another block.
    #[error("block {0} holds the content of block {1}")]
    Misplaced(u64, u64),
}

/// Fills `bytes` with the content of a version of a block.
pub fn fill(bytes: &mut [u8], block: u64, version: u64) {
    let mut word = (version << 8) | (block % BLOCKS_MAX);
    for place in bytes.as_chunks_mut::<8>().0 {
        (*place, word) = (word.to_le_bytes(), next(word));
    }
}

/// Each word follows from the one before, and zero from zero. Equal words would be compressed, and fill no slow network.
const fn next(word: u64) -> u64 {
    word.wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29)
}

/// The version that a block holds.
///
/// # Errors
/// If it holds what no write of this block has produced.
pub fn version_of(bytes: &[u8], block: u64) -> Result<u64, Damage> {
    let (words, rest) = bytes.as_chunks::<8>();
    let first = words.first().filter(|_| rest.is_empty() && bytes.len() == BLOCK_BYTES);
    let first = first.ok_or(Damage::Torn(block))?;
    let word = u64::from_le_bytes(*first);
    let follows = |due, found: &[u8; 8]| (u64::from_le_bytes(*found) == due).then_some(next(due));
    words.iter().try_fold(word, follows).ok_or(Damage::Torn(block))?;
    let holds = word % BLOCKS_MAX;
    if word != 0 && holds != block % BLOCKS_MAX {
        return Err(Damage::Misplaced(block, holds));
    }
    Ok(word >> 8)
}

/// The version that a load has written, for any block; `None` for other content.
pub(crate) fn any_version_of(bytes: &[u8]) -> Option<u64> {
    let version = version_of(bytes, (*bytes.first()?).into()).ok()?;
    // No run reaches such a version: this is just a repeated byte.
    (1..1 << 40).contains(&version).then_some(version)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_block_says_its_version_and_damage_is_noticed() {
        let mut bytes = [0; BLOCK_BYTES];
        assert_eq!(version_of(&bytes, 7), Ok(0), "never written");
        fill(&mut bytes, 7, 300);
        assert_eq!(version_of(&bytes, 7), Ok(300));
        assert_eq!(version_of(&bytes, 8), Err(Damage::Misplaced(8, 7)));
        assert_eq!(version_of(&bytes, 7 + BLOCKS_MAX), Ok(300), "the same number");
        assert_eq!(version_of(&bytes[..8], 7), Err(Damage::Torn(7)), "a part of it");
        fill(&mut bytes[..512], 7, 301);
        assert_eq!(version_of(&bytes, 7), Err(Damage::Torn(7)));
    }
}
