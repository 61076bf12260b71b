//! Decides whether a mount uses a ublk device, and unmounts the devices that no daemon will serve again.

use super::filesystem;
use crate::export::ublk::control;
use crate::export::ublk::note::{UblkNote, end};
use std::fs;
use std::path::Path;

/// `loop` or `ublk` overrides the choice.
const DEVICE_VARIABLE: &str = "ASHLAR_MOUNT_DEVICE";
/// The link of every process outside of containers.
const FIRST_PID_NAMESPACE: &str = "pid:[4026531836]";

/// Whether a mount tries ublk, and then whether it must succeed.
///
/// A mounted volume must be able to grow. And a container that dies would wait for ever for its own mounts.
pub(super) fn is_chosen() -> Option<bool> {
    let is_on_host =
        || fs::read_link("/proc/self/ns/pid").is_ok_and(|it| it == Path::new(FIRST_PID_NAMESPACE));
    match std::env::var(DEVICE_VARIABLE).as_deref() {
        Ok("ublk") => Some(true),
        Ok("loop") => None,
        _ => (is_on_host() && control::can_grow().unwrap_or(false)).then_some(false),
    }
}

/// Ends the ublk devices of a file and unmounts them, even if they are in use. Its daemon must be gone, or answer.
#[doc(hidden)]
pub fn abandon_ublk(file: &Path) {
    end(file);
    for note in UblkNote::of_file(file) {
        for dir in filesystem::mounted_from(&[note.device()]) {
            filesystem::unmount_by_force(&dir).ok();
        }
        note.end();
    }
}
