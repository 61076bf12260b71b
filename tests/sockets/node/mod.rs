//! Real nodes under a scripted control plane: the tests choose configurations, hold the zone's key and read reports.

mod flips;
mod inspections;
mod registration;
mod replication;
mod stores;
mod visitors;
