//! Random numbers, with a separate stream for each purpose.
//!
//! Streams with different purposes are independent even with the same seed: an extra draw for
//! jitter does not change what placement picks, so simulated runs stay comparable when one part
//! changes. Their generator, xoshiro256++, is fast and predictable: never use it for secrets.

use std::fmt;

/// A source of random numbers. All helpers derive from [`Rng::next_u64`].
pub trait Rng: Send + fmt::Debug {
    /// The next 64 uniformly distributed bits.
    fn next_u64(&mut self) -> u64;

    /// A number in `0..bound`; 0 when `bound` is 0.
    fn below(&mut self, bound: u64) -> u64 {
        // Multiply-shift; the bias is below 2^-32 for every bound in use.
        let wide = u128::from(self.next_u64()) * u128::from(bound);
        u64::try_from(wide >> 64).unwrap_or(0)
    }

    /// True with probability `numerator / denominator`.
    fn chance(&mut self, numerator: u64, denominator: u64) -> bool {
        self.below(denominator) < numerator
    }

    /// Fills `out` with random bytes.
    fn fill(&mut self, out: &mut [u8]) {
        for piece in out.chunks_mut(8) {
            let bytes = self.next_u64().to_le_bytes();
            for (to, from) in piece.iter_mut().zip(bytes) {
                *to = from;
            }
        }
    }

    /// 128 random bits, for ids.
    fn next_u128(&mut self) -> u128 {
        (u128::from(self.next_u64()) << 64) | u128::from(self.next_u64())
    }
}

/// Cryptographically secure numbers: none reveals another, so they may be secrets.
#[derive(Clone, Copy, Debug)]
pub struct SecureRng;

impl Rng for SecureRng {
    fn next_u64(&mut self) -> u64 {
        rand::random()
    }
}

/// xoshiro256++ seeded through splitmix64. The same seed and purpose give the same numbers in every
/// release.
#[derive(Clone, Debug)]
pub struct SeededRng {
    state: [u64; 4],
}

impl SeededRng {
    /// The stream of `seed` for `purpose`.
    #[must_use]
    pub fn stream(seed: u64, purpose: &str) -> Self {
        // FNV-1a mixes the purpose into the seed; splitmix64 then separates similar seeds.
        let mut mixed = seed ^ 0xcbf2_9ce4_8422_2325;
        for byte in purpose.bytes() {
            mixed = (mixed ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3);
        }
        Self::new(mixed)
    }

    /// The stream of `seed` without a purpose.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        let mut z = seed;
        let mut next = || {
            z = z.wrapping_add(0x9e37_79b9_7f4a_7c15);
            let mut x = z;
            x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
            x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
            x ^ (x >> 31)
        };
        Self { state: [next(), next(), next(), next()] }
    }

    /// A stream seeded by the operating system, for real processes.
    #[must_use]
    pub fn system() -> Self {
        Self::new(rand::random::<u64>())
    }
}

impl Rng for SeededRng {
    fn next_u64(&mut self) -> u64 {
        let [s0, s1, s2, s3] = self.state;
        let out = s0.wrapping_add(s3).rotate_left(23).wrapping_add(s0);
        let s2x = s2 ^ s0;
        let s3x = s3 ^ s1;
        self.state = [s0 ^ s3x, s1 ^ s2x, s2x ^ (s1 << 17), s3x.rotate_left(45)];
        out
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn same_seed_and_purpose_repeat_others_differ() {
        let draw = |seed, purpose: &str| {
            let mut rng = SeededRng::stream(seed, purpose);
            [rng.next_u64(), rng.next_u64(), rng.next_u64()]
        };
        assert_eq!(draw(7, "jitter"), draw(7, "jitter"));
        assert_ne!(draw(7, "jitter"), draw(7, "placement"));
        assert_ne!(draw(7, "jitter"), draw(8, "jitter"));
    }

    #[test]
    fn numbers_do_not_change_between_releases() {
        // Recorded seeds of failures can be replayed only while this holds.
        let mut rng = SeededRng::new(1);
        assert_eq!(rng.next_u64(), 14_971_601_782_005_023_387);
    }

    #[test]
    fn below_stays_below_and_reaches_all() {
        let mut rng = SeededRng::new(3);
        let mut seen = [false; 10];
        for _ in 0..1000 {
            seen[usize::try_from(rng.below(10)).unwrap()] = true;
        }
        assert!(seen.iter().all(|s| *s));
        assert_eq!(rng.below(0), 0);
        assert!(!rng.chance(0, 5));
        assert!(rng.chance(5, 5));
    }
}
