//! The arguments and views of `ashlar bench`, `chaos` and `sim`. It is no API: it may change in any release.
//!
//! They are apart from the tools themselves, which are optimised for speed and which tests link without a command line.

pub mod bench;
pub mod chaos;
pub mod sim;
