//! The pure logic of a storage node (design.md sections 3 to 6).
//!
//! Two state machines turn inputs into effects, without clock, sockets or files: the data core ([`machine::DataCore`])
//! and the beat core ([`beats::BeatCore`]). The shell in `node/src` gives each a thread; the simulator and the tests
//! drive both as one [`node::NodeCore`].
#![no_std]
extern crate alloc;

pub mod beats;
mod bulk;
pub mod durable;
pub mod gate;
pub mod input;
pub mod log_line;
pub mod machine;
pub mod node;
pub mod outbox;
pub mod peers;
pub mod record;
pub mod stats;
pub mod timing;

mod allocations;
mod by_chunk;
mod chunk_pages;
mod context;
mod copy_pace;
mod copy_speed;
mod discovered_replicas;
mod drift;
mod erased;
mod inspections;
mod layers;
mod lease;
mod networks;
mod openings;
mod primary;
mod quality;
mod ranges;
mod relay;
mod replica;
mod restores;
mod retry;
mod scrub;
mod search_limiter;
mod search_times;
mod shared_chunks;
mod shortage;
mod snapshots;
mod stores;
mod tick_schedule;
mod urgency;
mod volume_queues;

pub use beats::{BeatCore, BeatEffect, BeatEvent, BeatInput, BeatOrder};
pub use context::NodeIdentity;
pub use copy_speed::CopyNumber;
pub use input::NodeInput;
pub use lease::BeatAnswer;
pub use log_line::{Level, LogLine};
pub use machine::DataCore;
pub use node::NodeCore;
pub use outbox::{Alarm, ConnectionId, Endpoint, NodeEffect, NodeOutbox, ReadTicket};
pub use peers::PeerProcess;
pub use primary::Backlog;
pub use record::{JournalSeq, Record};
pub use restores::{KeptTable, ResumePoint, ResumePoints};
pub use snapshots::{OrderedRead, ScratchBlock, ScratchJob, SnapshotEffect, SnapshotInput};
pub use timing::NodeTiming;
