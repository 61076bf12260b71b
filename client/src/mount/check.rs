//! Checks an ext4 before a writable mount, as a boot does. XFS checks itself while it is mounted.

use super::loopdev::HeldLoopDevice;
use super::{MountFailure, filesystem};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

const PROGRAM: &str = "e2fsck";
/// Of its output, the end says why it stopped.
const LINES_MAX: usize = 6;

/// Replays the journal, and repairs what needs no decision. `has_errors` is what the superblock says.
pub(super) fn preen(device: &HeldLoopDevice, has_errors: bool) -> Result<(), MountFailure> {
    let place = device.as_ref().to_owned();
    if has_lost_journal(&place) {
        let said =
            "the journal has synced writes but cannot be read; a repair discards them".to_owned();
        return Err(MountFailure::Program {
            program: PROGRAM,
            place,
            status: "not started".into(),
            said,
        });
    }
    let output = filesystem::find_program(PROGRAM).and_then(|program| {
        // Its input keeps the device's name from going to another volume, even if this process is killed.
        Command::new(program)
            .arg("-p")
            .arg(&place)
            .stdin(device.keep_open()?)
            .process_group(0)
            .output()
    });
    let (code, status, said) = match output {
        Ok(output) => {
            let text = [output.stdout, output.stderr].concat();
            let text = String::from_utf8_lossy(&text);
            let mut lines: Vec<_> =
                text.lines().map(str::trim).filter(|it| !it.is_empty()).collect();
            let last = lines.split_off(lines.len().saturating_sub(LINES_MAX));
            (output.status.code(), output.status.to_string(), last.join(" "))
        }
        Err(error) => (None, "not started".to_owned(), error.to_string()),
    };
    // The codes are those of e2fsck(8).
    match code {
        Some(0) => {}
        Some(1..=3) => tracing::warn!("{PROGRAM} has repaired the file system: {said}"),
        // It is missing, or older than the file system. That is no reason for an outage.
        None | Some(8..) if !has_errors => {
            tracing::warn!("{PROGRAM} could not check the file system ({status}): {said}");
        }
        _ => return Err(MountFailure::Program { program: PROGRAM, place, status, said }),
    }
    Ok(())
}

/// `e2fsck -p` would discard such a journal, and report success.
fn has_lost_journal(device: &Path) -> bool {
    let dump = |program| Command::new(program).arg("-h").arg(device).env("LC_ALL", "C").output();
    filesystem::find_program("dumpe2fs").and_then(dump).is_ok_and(|output| {
        let header = String::from_utf8_lossy(&output.stdout);
        ["needs_recovery", "\nJournal inode:"].iter().all(|words| header.contains(words))
            && !header.contains("\nJournal start:")
    })
}
