//! Per-block CRC32C checksums.
//!
//! The CPU instruction has a latency of three cycles but can issue every cycle, so four blocks are processed in
//! parallel. That takes half the time of the `crc32c` crate, which splits one block into pieces and combines their
//! checksums.

use ashlar_types::BLOCK_SIZE;

/// Blocks checksummed in parallel.
const LANES: usize = 4;

/// The checksum of each block. The last one may be short.
pub fn of_blocks(blocks: &[u8]) -> impl Iterator<Item = u32> {
    let (groups, rest) = blocks.as_chunks::<{ LANES * BLOCK_SIZE }>();
    groups.iter().flat_map(of_group).chain(rest.chunks(BLOCK_SIZE).map(crc32c::crc32c))
}

fn of_group(group: &[u8; LANES * BLOCK_SIZE]) -> [u32; LANES] {
    #[cfg(target_arch = "x86_64")]
    if is_x86_feature_detected!("sse4.2") {
        #[allow(unsafe_code, reason = "not every processor has the instruction")]
        // SAFETY: this CPU supports the instruction.
        return unsafe { crc_interleaved(group) };
    }
    let mut blocks = group.chunks(BLOCK_SIZE);
    [(); LANES].map(|()| crc32c::crc32c(blocks.next().unwrap_or_default()))
}

#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "sse4.2")]
#[allow(clippy::cast_possible_truncation, reason = "the instruction clears the upper half")]
fn crc_interleaved(group: &[u8; LANES * BLOCK_SIZE]) -> [u32; LANES] {
    let [a, b, c, d] = group.as_chunks::<BLOCK_SIZE>().0 else { unreachable!("four blocks") };
    let [a, b, c, d] = [a, b, c, d].map(|block| block.as_chunks::<8>().0);
    let add =
        |sum, word: &[u8; 8]| std::arch::x86_64::_mm_crc32_u64(sum, u64::from_le_bytes(*word));
    let mut sums = [u64::from(u32::MAX); LANES];
    for (((a, b), c), d) in a.iter().zip(b).zip(c).zip(d) {
        sums = [add(sums[0], a), add(sums[1], b), add(sums[2], c), add(sums[3], d)];
    }
    sums.map(|sum| !(sum as u32))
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
        }
    }
}
