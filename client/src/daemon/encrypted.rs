//! A host remembers that a volume was encrypted, by a file in the attachment's folder that outlives the attachment.
//!
//! Otherwise whoever can create a volume of the same name would decide that the host writes plaintext.

use super::attach::with_cause;
use super::state;
use crate::control::{ControlError, ControlPlane};
use crate::daemon_api::error::{DaemonError, StateError};
use ashlar_proto::reason::ErrorReason;
use ashlar_proto::token::wrapped_key;
use std::fs::{self, File};
use std::io;
use std::path::Path;

const FILE: &str = "encrypted";

pub(super) fn is_expected(folder: &Path) -> bool {
    folder.join(FILE).exists()
}

/// Sets whether later attachments in this folder insist on encryption.
///
/// # Errors
/// The folder cannot be written.
pub fn set_expected(folder: &Path, expected: bool) -> io::Result<()> {
    match (is_expected(folder), expected) {
        (false, true) => {
            fs::create_dir_all(folder)?;
            File::create(folder.join(FILE))?;
            File::open(folder)?.sync_all()
        }
        (true, false) => fs::remove_file(folder.join(FILE)),
        _ => Ok(()),
    }
}

/// Whether the attachment in this folder encrypts. Its daemon may be of an earlier release.
#[must_use]
pub fn is_encrypting(folder: &Path) -> bool {
    let attached = state::load(folder).ok().flatten().and_then(|kept| kept.attached);
    attached.is_some_and(|attached| wrapped_key(&attached.token()).is_some())
}

/// Checks the key of an attachment. If it has one, all later ones must.
pub(super) async fn unlock(
    control: &mut ControlPlane,
    token: &[u8],
    folder: &Path,
) -> Result<(), DaemonError> {
    control.unlock(token).await.map_err(|error| explain(error.into(), folder))?;
    if wrapped_key(token).is_some() {
        control.keys.insists = true;
        let failed = |cause| StateError::Io { what: "write", path: folder.join(FILE), cause };
        set_expected(folder, true).map_err(failed)?;
    }
    Ok(())
}

/// Adds the way on to a refusal that the file has caused.
pub(super) fn explain(error: DaemonError, folder: &Path) -> DaemonError {
    let is_plain = matches!(&error, DaemonError::Control(ControlError::Refused(refusal))
        if refusal.exact_reason() == Some(ErrorReason::NotEncrypted));
    let next = format!(
        "if it is meant to replace an encrypted one, remove {}",
        folder.join(FILE).display()
    );
    if is_plain && is_expected(folder) { with_cause(error, &next) } else { error }
}
