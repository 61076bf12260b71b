//! The client's pure core (design.md sections 4, 11, 13).
//!
//! [`VolumeCore`] splits requests by chunk, orders overlapping writes, does read-modify-write for unaligned ones, finds
//! each chunk's primary, resends unacknowledged requests, and stops permanently when fenced. [`PointInTimeCopy`] holds
//! writes back while the volume is copied. [`nbd_wire`] and [`fuse_wire`] parse and encode the export protocols.
//!
//! It does no I/O, reads no clock and generates no random numbers: the shell (`ashlar-client`) and the simulator
//! provide these, and drive the same code.

#![no_std]
extern crate alloc;

mod check;
mod content;
pub mod cut;
pub mod fuse_wire;
mod held;
mod input;
mod link;
mod narrow;
pub mod nbd_wire;
mod op;
mod order;
mod point_in_time;
mod probe;
mod refused;
mod reply;
#[doc(hidden)]
pub mod restore;
mod route;
mod slab;
mod submit;
#[cfg(feature = "testing")]
pub mod testing;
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
