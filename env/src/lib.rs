//! Everything outside the process: time, random numbers, disks, the metadata store, tasks.
//!
//! Cores do no I/O at all; shells do it only through this crate, so that tests and the simulator
//! can replace it with faulty implementations. Contains [`clock::Clock`], [`rng::Rng`],
//! [`disk::Disk`] with batch I/O, [`meta::MetaStore`], [`task::spawn_named`], [`span::parse_span`],
//! [`syscall::retry_on_eintr`], [`listener::listen`], [`poller::Poller`], [`tcp::sent_packets`] and [`text::read`]; no
//! protocols, and no data formats beyond keys and values.

pub mod address;
pub mod busy_poll;
pub mod clock;
pub mod crash;
pub mod disk;
pub mod file;
pub mod listener;
pub mod memory;
pub mod meta;
pub mod mounts;
pub mod poller;
pub mod printable;
pub mod rng;
pub mod span;
pub mod syscall;
pub mod task;
pub mod tcp;
pub mod text;
