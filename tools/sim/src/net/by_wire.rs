//! A hash map keyed by wire. Each message does several lookups, and a zone of a hundred nodes has twenty thousand
//! wires.

use super::SimWire;
use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hash, Hasher};

/// Iteration order is arbitrary: callers must sort, unless the order has no effect.
pub(super) type ByWire<V> = HashMap<SimWire, V, BuildHasherDefault<WireHasher>>;

impl Hash for SimWire {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        hasher.write_u64(self.code());
    }
}

/// Hashes a wire's key with one multiplication.
#[derive(Debug, Default)]
pub(super) struct WireHasher(u64);

impl Hasher for WireHasher {
    fn write(&mut self, _bytes: &[u8]) {
        unreachable!("a wire is hashed as one number");
    }

    fn write_u64(&mut self, code: u64) {
        let spread = code.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        self.0 = spread ^ spread >> 32;
    }

    fn finish(&self) -> u64 {
        self.0
    }
}
