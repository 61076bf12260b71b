//! The vocabulary of Ashlar (design.md section 1): ids, units, limits, chunk configurations,
//! messages and backoff arithmetic.
//!
//! Plain data and arithmetic: no I/O, no clock, no random numbers. All other crates use these
//! types; logs, metrics, CLI and docs use the same words.
#![no_std]
extern crate alloc;

pub mod backoff;
pub mod blocks;
pub mod byte_size;
#[doc(hidden)]
pub mod certificate;
pub mod checksums;
pub mod codec;
mod compat;
pub mod config;
pub mod epoch;
pub mod geometry;
pub mod id;
#[doc(hidden)]
pub mod layers;
pub mod level;
pub mod limit;
pub mod message;
#[doc(hidden)]
pub mod overcommit;
pub mod pace;
#[doc(hidden)]
pub mod project;
#[doc(hidden)]
pub mod ranges;
#[doc(hidden)]
pub mod regional;
#[doc(hidden)]
pub mod restore;
pub mod setting;
#[doc(hidden)]
pub mod texts;
pub mod time;

pub use blocks::{BLOCK_SIZE, BlockChecksums, BlockData, BlockDataError, BlockRange};
pub use byte_size::ByteSize;
pub use checksums::Checksums;
pub use config::{ChunkConfig, ConfigError, StaleInfo};
pub use epoch::{ControlTerm, Epoch, Generation, Lsn, SessionId, StartNumber, Term};
pub use geometry::{ChunkPart, Geometry, GeometryError};
pub use id::{
    ChunkId, ChunkIndex, IdError, Incarnation, InstallationId, NodeId, ReplicaId, RequestId,
    StoreId, VolumeId, ZoneId,
};
pub use time::Time;

#[doc(hidden)]
pub use compat::Sums;
