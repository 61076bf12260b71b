//! Tests of this package: one program, as each costs a link.

mod flips;
mod inspections;
mod registration;
mod replication;
mod stores;
mod visitors;
mod zone;
