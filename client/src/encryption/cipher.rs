//! AES-256-XTS of each block of 4 KiB, with the block's number in the volume as the tweak: the layout of dm-crypt's
//! `aes-xts-plain64` with large sectors.
//!
//! Holes stay holes. A block of zeros, which no encryption yields, is stored as it is: snapshots return holes so, and a
//! restore writes them back.

use aes::cipher::consts::{U32, U64};
use aes::cipher::{Array, BlockCipherDecrypt, BlockCipherEncrypt, KeyInit};
use aes::{Aes256, Block};
use ashlar_types::{BLOCK_SIZE, BlockChecksums, BlockData};
use bytes::Bytes;
use std::ops::Range;

pub(super) const KEY_BYTES: usize = 64;
const BLOCK: u64 = BLOCK_SIZE as u64;

/// The key of one volume.
pub struct VolumeCipher {
    data: Aes256,
    tweak: Aes256,
}

impl std::fmt::Debug for VolumeCipher {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("VolumeCipher").finish_non_exhaustive()
    }
}

impl VolumeCipher {
    pub(super) fn new(key: &[u8; KEY_BYTES]) -> Self {
        let (data, tweak) = Array::<u8, U64>(*key).split::<U32>();
        Self { data: Aes256::new(&data), tweak: Aes256::new(&tweak) }
    }

    /// The masks of XTS around one call of AES for a whole block. A call for every 16 bytes, as `xts-mode` makes, takes
    /// three times as long, and cannot use VAES, which the `aes` crate chooses where the processor has it.
    fn masked(&self, number: u64, block: &mut [u8], aes: impl Fn(&Aes256, &mut [Block])) {
        let mut first = Block::from(u128::from(number).to_le_bytes());
        self.tweak.encrypt_block(&mut first);
        let (parts, _none) = Block::slice_as_chunks_mut(block);
        let apply = |parts: &mut [Block]| {
            let mut mask = u128::from_le_bytes(first.0);
            for part in parts {
                part.0 = (u128::from_le_bytes(part.0) ^ mask).to_le_bytes();
                mask = (mask << 1) ^ ((mask >> 127) * 0x87);
            }
        };
        apply(parts);
        aes(&self.data, parts);
        apply(parts);
    }

    /// The plaintext of whole blocks that are stored at this offset.
    #[must_use]
    pub fn decrypt(&self, offset: u64, stored: &[u8]) -> Bytes {
        each_block(stored, offset / BLOCK.., |number, block| self.decrypt_block(number, block))
    }

    fn decrypt_block(&self, number: u64, block: &mut [u8]) {
        if block.iter().any(|byte| *byte != 0) {
            self.masked(number, block, Aes256::decrypt_blocks);
        }
    }

    /// Encrypts a write. `place` reaches from the start of its chunk to the end of the volume. What lies beyond is the
    /// bitmap of a restore, which a worker without the key must read.
    pub(crate) fn seal(&self, place: Range<u64>, write: &mut BlockData) {
        let encrypt = |number: u64, block: &mut [u8]| {
            if block.iter().any(|byte| *byte != 0) {
                self.masked(number, block, Aes256::encrypt_blocks);
            }
        };
        write.data = each_block(&write.data, numbers(place, write), encrypt);
        let mut sums = ashlar_proto::checksum::of_blocks(&write.data);
        match &mut write.sums {
            BlockChecksums::Holes => {}
            BlockChecksums::Full(all) => *all = sums.collect(),
            BlockChecksums::Mixed(some) => {
                some.iter_mut().flatten().zip(&mut sums).for_each(|(old, new)| *old = new)
            }
        }
    }

    /// Decrypts a reply. Its checksums have been verified, and stay those of the ciphertext.
    pub(crate) fn open(&self, place: Range<u64>, read: &mut BlockData) {
        read.data = each_block(&read.data, numbers(place, read), |number, block| {
            self.decrypt_block(number, block)
        });
    }
}

/// The numbers of the blocks that have data, up to the end of the place.
fn numbers(place: Range<u64>, data: &BlockData) -> impl Iterator<Item = u64> + use<> {
    let blocks = data.written().into_iter().flat_map(ashlar_types::BlockRange::blocks);
    blocks
        .map(move |block| place.start / BLOCK + u64::from(block))
        .take_while(move |number| number * BLOCK < place.end)
}

fn each_block(
    bytes: &[u8],
    numbers: impl Iterator<Item = u64>,
    change: impl Fn(u64, &mut [u8]),
) -> Bytes {
    let mut changed = bytes.to_vec();
    numbers
        .zip(changed.as_chunks_mut::<BLOCK_SIZE>().0.iter_mut())
        .for_each(|(number, block)| change(number, block));
    changed.into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_types::BlockRange;

    #[test]
    fn blocks_are_encrypted_by_their_place_and_holes_and_the_bitmap_are_not() {
        let cipher = VolumeCipher::new(&std::array::from_fn(|at| u8::try_from(at).unwrap()));
        let sums = BlockChecksums::Mixed(vec![Some(0), None, Some(0), Some(0)]);
        let plain =
            BlockData { range: BlockRange::new(1, 4), sums, data: vec![7; 3 * BLOCK_SIZE].into() };
        let (mut data, place) = (plain.clone(), 10 * BLOCK..14 * BLOCK);
        cipher.seal(place.clone(), &mut data);
        let blocks: Vec<&[u8]> = data.data.chunks(BLOCK_SIZE).collect();
        assert!(blocks[0] != blocks[1] && blocks[1] != blocks[2] && blocks[2] == [7; BLOCK_SIZE]);
        // From OpenSSL.
        assert_eq!(blocks[0][BLOCK_SIZE - 4..], [48, 63, 148, 15]);
        assert_eq!(
            cipher.decrypt(13 * BLOCK, &[blocks[1], &[0; BLOCK_SIZE]].concat()),
            [[7; BLOCK_SIZE], [0; BLOCK_SIZE]].concat()
        );
        cipher.open(place, &mut data);
        assert_eq!(data.data, plain.data);
        let mut zeros = BlockData { data: vec![0; 3 * BLOCK_SIZE].into(), ..plain };
        cipher.seal(0..14 * BLOCK, &mut zeros);
        assert!(zeros.data.iter().all(|byte| *byte == 0));
    }
}
