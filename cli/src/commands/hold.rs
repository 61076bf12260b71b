//! `ashlar hold`: keeps the kernel connection of a mounted volume open while its attach daemon is
//! down.
//!
//! Started by the daemon, never by a user. Implemented in `client/src/holder.rs`.

use std::os::fd::AsFd;
use std::os::unix::net::UnixListener;

use ashlar_admin::{Failure, FailureKind};
use ashlar_cli_base::{connect, logging};
use ashlar_client::{holder, mount};
use ashlar_host::process;

/// Keeps the connection that the daemon sends to the socket on standard input.
///
/// # Errors
/// If the daemon does not send one.
pub(crate) fn hold() -> Result<(), Failure> {
    logging::start("info");
    let failed = |error: std::io::Error| {
        Failure::new(FailureKind::Error, "run the mount's holder process").because(error)
    };
    let listener = std::io::stdin().as_fd().try_clone_to_owned().map_err(failed)?;
    let keep = || {
        connect::runtime()?.block_on(async {
            let supervisor = process::supervisor().map_err(failed)?;
            let listener = UnixListener::from(listener);
            holder::run(listener, supervisor.ended()).await.map_err(failed)
        })
    };
    mount::isolate(&[], keep).map_err(failed)?
}
