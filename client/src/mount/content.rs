//! Finds out whether a volume has any content, known or not: only an empty one is formatted.

use super::{MountFailure, attachment_of, clients};
use crate::daemon_api::client as daemon;
use crate::daemon_api::error::DaemonError;
use crate::daemon_api::protocol::NOT_A_QUESTION;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

/// Size of one read.
const READ_BYTES: usize = 1 << 20;

/// The first non-zero byte at or after `from`.
pub(super) fn first_byte(file: &Path, from: u64) -> Result<Option<u64>, MountFailure> {
    // The daemon knows which blocks were never written, and skips them.
    match clients::ask(|| daemon::first_content(attachment_of(file), from)) {
        Ok(first) => Ok(first),
        // No daemon, or one of an earlier release that does not know the request.
        Err(error) if is_no_answer(&error) => {
            read(file, from).map_err(|error| MountFailure::NotSeen(error.to_string()))
        }
        Err(error) => Err(MountFailure::NotSeen(error.to_string())),
    }
}

fn is_no_answer(error: &DaemonError) -> bool {
    match error {
        DaemonError::Ask { cause, .. } => cause.kind() == io::ErrorKind::NotFound,
        DaemonError::Refused(why) => why.starts_with(NOT_A_QUESTION),
        _ => false,
    }
}

/// The same, by reading the whole file.
fn read(file: &Path, from: u64) -> io::Result<Option<u64>> {
    let file = File::open(file)?;
    let mut bytes = vec![0; READ_BYTES];
    let mut at = from;
    loop {
        let len = file.read_at(&mut bytes, at)?;
        let read = bytes.get(..len).unwrap_or_default();
        if let Some(first) = read.iter().position(|byte| *byte != 0) {
            return Ok(Some(at + first as u64));
        }
        if len == 0 {
            return Ok(None);
        }
        at += len as u64;
    }
}
