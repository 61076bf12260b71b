//! The tests of this package, in one binary to save link time.

mod april;
mod beyond;
mod network_states;
mod networks;
mod pairs;
mod region;
mod regressions;
mod scenarios;
mod seeds;
mod size;
