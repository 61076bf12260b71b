//! The tests of this package, in one binary to save link time.

#![allow(clippy::print_stdout, reason = "how many states, in what time")]

mod mutants;
mod scenes;
