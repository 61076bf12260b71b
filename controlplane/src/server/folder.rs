//! Checks whose folder a member is about to open.
//!
//! A Raft log does not name its member. With a copy of another member's folder, a member would forget its own votes
//! and the entries that only it acknowledged.

use crate::config::CheckedConfig;
use crate::server::ServerError;
use ashlar_env::mounts::missing_mount;
use std::fs::{self, File};

/// An empty file with this prefix names the owner. It needs no data block, so it fits on a full disk.
const PREFIX: &str = "owner-";

fn marker(checked: &CheckedConfig) -> String {
    format!("{PREFIX}zone-{}-member-{}", checked.member.zone, checked.member.raft.id)
}

/// Refuses the folder of another member, and an empty one on a disk that is not mounted.
pub(crate) fn check(checked: &CheckedConfig) -> Result<(), ServerError> {
    let folder = &checked.data_dir;
    let wrong = |why| Err(ServerError::WrongFolder { folder: folder.display().to_string(), why });
    if !folder.join("log").exists() {
        return missing_mount(folder, None).map_or(Ok(()), |point| {
            wrong(format!("{} is listed in /etc/fstab, but not mounted", point.display()))
        });
    }
    let names = fs::read_dir(folder).into_iter().flatten().flatten();
    let mut names = names.filter_map(|entry| entry.file_name().into_string().ok());
    match names.find(|name| name.starts_with(PREFIX) && *name != marker(checked)) {
        Some(other) => wrong(format!(
            "it belongs to another member (`{other}`); a lost member is replaced with `ashlar controlplane remove` \
             and `add`, never from a copy"
        )),
        None => Ok(()),
    }
}

/// Marks a folder that the member has opened as its own.
pub(crate) fn claim(checked: &CheckedConfig) {
    if let Err(error) = File::create(checked.data_dir.join(marker(checked))) {
        tracing::warn!(%error, "cannot mark the member's folder");
    }
}
