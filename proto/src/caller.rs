//! The name under which a process calls the control plane, which shares its capacity fairly between callers.

use std::sync::LazyLock;
use tonic::metadata::AsciiMetadataValue;

/// The gRPC header that carries the name.
pub const CALLER_HEADER: &str = "ashlar-caller";
/// The gRPC header that carries the id of a call.
pub const REQUEST_ID_HEADER: &str = "ashlar-request-id";
/// The key of that id in an error's metadata.
pub const REQUEST_ID_KEY: &str = "request_id";
/// A longer name is cut.
pub const CALLER_BYTES_MAX: usize = 64;

/// `ASHLAR_CALLER`, or else the process group, so that all commands of one script count as one caller.
pub(crate) static OWN_NAME: LazyLock<Option<AsciiMetadataValue>> = LazyLock::new(|| {
    let chosen = std::env::var("ASHLAR_CALLER").ok().filter(|name| !name.is_empty());
    chosen.unwrap_or_else(|| format!("pgid-{}", nix::unistd::getpgrp())).parse().ok()
});
