//! Which calls run, wait or are refused under load. Elections and messages of nodes never pass through here.

pub mod caller;
pub mod held_refusals;
pub mod queues;
pub mod token_budget;
mod usage;
