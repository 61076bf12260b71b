//! What the commands of the product and of the tools share: global options, parsers, completion, formats and logs.
//!
//! It defines no command, and is no API: it may change in any release.

mod colours;
pub mod completion;
pub mod connect;
pub mod duration;
pub mod erasure;
pub mod global;
pub mod logging;
pub mod output_file;
pub mod render;
pub mod secrets;
pub mod settings;
pub mod size;
