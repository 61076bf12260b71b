//! The tests of this package, in one binary to save link time.

#![allow(clippy::print_stdout, reason = "prints state counts and timings")]

mod cut;
mod layers;
mod mutants;
mod replay;
mod restore_scenes;
mod restores;
mod scenes;
