//! Decides what a client does with a volume; pure (design.md sections 4, 11, 13).
//!
//! [`VolumeCore`] splits requests over chunks, orders overlapping writes, merges unaligned ones with the blocks
//! that they begin and end in, finds the primary of a chunk, sends again what was not acknowledged, and ends for
//! good when it is fenced. [`PointInTimeCopy`] holds writes back while the volume is copied.
//! [`nbd_wire`] and [`fuse_wire`] read and write the protocols of the exports.
//!
//! It does no I/O, reads no clock and draws no random numbers: the shell (`ashlar-client`) and the simulator do
//! that for it, and drive the same code.

#![no_std]
extern crate alloc;

mod check;
mod content;
pub mod fuse_wire;
mod held;
mod input;
mod link;
#[cfg(test)]
mod model;
pub mod nbd_wire;
mod op;
mod order;
mod point_in_time;
mod refused;
mod reply;
mod route;
mod slab;
mod submit;
mod tick;
mod unaligned;
mod volume;
mod window;

pub use content::{Content, Piece};
pub use input::{
    ClientEffect, ClientInput, ClientOutbox, Fence, Io, OpError, OpId, PARTS_MAX,
    PARTS_PER_REQUEST_MAX, VolumeSettings, WaitPolicy,
};
pub use point_in_time::{HELD_MAX, PointInTimeCopy, REGION_BYTES, ReleasedRequests};
pub use volume::{Checksum, Progress, RandomSource, VolumeCore, VolumeStatus};
