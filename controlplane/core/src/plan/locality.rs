//! Brings a volume's primaries, and on request a replica of each chunk, to the host of its client (decisions/0014).
//!
//! It is only a preference: it changes who is asked to hand over or to move, never how.

pub(crate) mod primaries;
mod replicas;

pub use primaries::primaries_max;
