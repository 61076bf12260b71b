//! CRC32C checksums of blocks, and of the short parts of frames.
//!
//! The CPU instruction has a latency of three cycles but can issue every cycle, so four blocks, or the four quarters of
//! a single one, are processed in parallel. That takes half the time of the `crc32c` crate, which serves other CPUs.

use ashlar_types::BLOCK_SIZE;

/// Blocks checksummed in parallel.
const LANES: usize = 4;

/// The checksum of each block. The last one may be short.
pub fn of_blocks(blocks: &[u8]) -> impl Iterator<Item = u32> {
    let (groups, rest) = blocks.as_chunks::<{ LANES * BLOCK_SIZE }>();
    groups.iter().flat_map(of_group).chain(rest.chunks(BLOCK_SIZE).map(of_bytes))
}

/// The checksum of a block or of fewer bytes. It takes any length, but is slow for more.
#[must_use]
pub fn of_bytes(bytes: &[u8]) -> u32 {
    #[cfg(target_arch = "x86_64")]
    if x86::is_supported() {
        #[allow(unsafe_code, reason = "not every processor has the instructions")]
        // SAFETY: this CPU supports the instructions.
        return unsafe { x86::of_bytes(bytes) };
    }
    crc32c::crc32c(bytes)
}

fn of_group(group: &[u8; LANES * BLOCK_SIZE]) -> [u32; LANES] {
    #[cfg(target_arch = "x86_64")]
    if x86::is_supported() {
        #[allow(unsafe_code, reason = "not every processor has the instructions")]
        // SAFETY: this CPU supports the instructions.
        return unsafe { x86::interleaved(group, [u32::MAX; LANES]) }.map(|sum| !sum);
    }
    let mut blocks = group.chunks(BLOCK_SIZE);
    [(); LANES].map(|()| crc32c::crc32c(blocks.next().unwrap_or_default()))
}

#[cfg(target_arch = "x86_64")]
#[allow(clippy::cast_possible_truncation, reason = "the instruction clears the upper half")]
mod x86 {
    use super::{BLOCK_SIZE, LANES};
    use std::arch::x86_64::{
        _mm_clmulepi64_si128, _mm_crc32_u8, _mm_crc32_u64, _mm_cvtsi64_si128, _mm_cvtsi128_si64,
    };

    /// The factor that advances a remainder over a quarter of a block: x to the power of its bits, modulo the polynomial.
    /// The two instructions that apply it contribute 33 of them. Bits are in reverse order, as everywhere in this CRC.
    const QUARTER: u32 = {
        let (mut factor, mut power) = (1 << 31, 33);
        while power < 8 * BLOCK_SIZE / LANES {
            factor = (factor >> 1) ^ ((factor & 1) * 0x82f6_3b78);
            power += 1;
        }
        factor
    };

    pub(super) fn is_supported() -> bool {
        is_x86_feature_detected!("sse4.2") && is_x86_feature_detected!("pclmulqdq")
    }

    #[target_feature(enable = "sse4.2,pclmulqdq")]
    pub(super) fn of_bytes(bytes: &[u8]) -> u32 {
        if let Ok(block) = <&[u8; BLOCK_SIZE]>::try_from(bytes) {
            let [first, others @ ..] = interleaved(block, [u32::MAX, 0, 0, 0]);
            let wide = |number: u32| _mm_cvtsi64_si128(number.into());
            return !others.into_iter().fold(first, |before, quarter| {
                let product = _mm_clmulepi64_si128::<0>(wide(before), wide(QUARTER));
                _mm_crc32_u64(0, _mm_cvtsi128_si64(product).cast_unsigned()) as u32 ^ quarter
            });
        }
        let (words, rest) = bytes.as_chunks::<8>();
        let add = |sum, word: &[u8; 8]| _mm_crc32_u64(sum, u64::from_le_bytes(*word));
        let sum = words.iter().fold(u32::MAX.into(), add) as u32;
        !rest.iter().fold(sum, |sum, byte| _mm_crc32_u8(sum, *byte))
    }

    /// The remainders of the four quarters of `bytes`, each continued from one in `before`.
    #[target_feature(enable = "sse4.2")]
    pub(super) fn interleaved<const N: usize>(
        bytes: &[u8; N],
        before: [u32; LANES],
    ) -> [u32; LANES] {
        let (front, back) = bytes.as_chunks::<8>().0.split_at(N / 8 / 2);
        let [(a, b), (c, d)] = [front, back].map(|half| half.split_at(N / 8 / LANES));
        let add = |sum, word: &[u8; 8]| _mm_crc32_u64(sum, u64::from_le_bytes(*word));
        let mut sums = before.map(u64::from);
        for (((a, b), c), d) in a.iter().zip(b).zip(c).zip(d) {
            sums = [add(sums[0], a), add(sums[1], b), add(sums[2], c), add(sums[3], d)];
        }
        sums.map(|sum| sum as u32)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Stored checksums were computed by the `crc32c` crate.
    #[test]
    fn any_number_of_blocks_at_any_address_has_the_sums_of_the_crate() {
        let bytes = (0..12_000_u32).map(|at| at.wrapping_mul(0x9e37_79b9).to_le_bytes());
        let bytes: Vec<u8> = bytes.flatten().collect();
        for skipped in 0..9 {
            for len in (0..=10 * BLOCK_SIZE).step_by(BLOCK_SIZE / 2) {
                let blocks = &bytes[skipped..skipped + len];
                let expected = blocks.chunks(BLOCK_SIZE).map(crc32c::crc32c);
                assert!(of_blocks(blocks).eq(expected), "{len} bytes after {skipped}");
            }
            for len in (0..100).chain(BLOCK_SIZE - 9..BLOCK_SIZE + 9) {
                let bytes = &bytes[skipped..skipped + len];
                assert_eq!(of_bytes(bytes), crc32c::crc32c(bytes), "{len} bytes after {skipped}");
            }
        }
    }
}
