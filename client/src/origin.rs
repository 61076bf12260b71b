//! Where and when saved state was in use: host, boot, and the file that its process had locked.
//!
//! A lock excludes other processes only on the same file under the same kernel. Host names are only shown, because
//! they change with DHCP and with each new container.

use serde::{Deserialize, Serialize};
use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::time::{Duration, UNIX_EPOCH};

/// The identity of a locked file. What a host does not reveal is absent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateOrigin {
    host_name: Option<String>,
    machine_id: Option<String>,
    /// Hypervisors give a clone a new one, even if its disk is identical.
    product_uuid: Option<String>,
    boot_id: Option<String>,
    /// Valid within one boot.
    device: u64,
    inode: u64,
    /// Tells a file from an earlier one with its inode number.
    created: Option<Duration>,
}

/// How saved state relates to the process that has opened it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Provenance {
    /// Its last user held the same lock, and so has ended.
    SameLock,
    /// The host has rebooted, or is an identical clone: its last user may still run.
    OtherBoot,
    /// It is a copy; the text completes "it ...".
    Copy(String),
}

impl StateOrigin {
    /// The identity of this file now.
    ///
    /// # Errors
    /// Its metadata cannot be read.
    pub fn of(locked: &File) -> io::Result<Self> {
        let line = |path| {
            let text = std::fs::read_to_string(path).ok()?;
            Some(text.trim().to_owned()).filter(|text| !text.is_empty())
        };
        let file = locked.metadata()?;
        Ok(Self {
            host_name: line("/proc/sys/kernel/hostname"),
            // In a container it may be a mount, which a daemon's own namespace lacks.
            machine_id: crate::namespace::outside(move || line("/etc/machine-id")),
            product_uuid: line("/sys/class/dmi/id/product_uuid"),
            boot_id: line("/proc/sys/kernel/random/boot_id"),
            device: file.dev(),
            inode: file.ino(),
            created: file.created().ok().and_then(|at| at.duration_since(UNIX_EPOCH).ok()),
        })
    }

    /// Compares this with the saved identity. Earlier releases saved none; their state counts as this host's.
    #[must_use]
    pub fn provenance(&self, saved: Option<&Self>) -> Provenance {
        let Some(saved) = saved else { return Provenance::SameLock };
        let is_same_file = self.inode == saved.inode && !differ(&self.created, &saved.created);
        let is_same_boot = self.boot_id.is_some() && self.boot_id == saved.boot_id;
        if is_same_file && is_same_boot && self.device == saved.device {
            Provenance::SameLock
        } else if differ(&self.machine_id, &saved.machine_id)
            || differ(&self.product_uuid, &saved.product_uuid)
        {
            let name = saved.host_name.as_deref().unwrap_or("without a name");
            Provenance::Copy(format!("is a copy from another host ({name})"))
        } else if is_same_file {
            Provenance::OtherBoot
        } else {
            Provenance::Copy("is a copy, or was restored from a backup".to_owned())
        }
    }
}

fn differ<T: PartialEq>(one: &Option<T>, other: &Option<T>) -> bool {
    one.is_some() && other.is_some() && one != other
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_container_and_a_reboot_are_told_from_a_clone() {
        let id = |text: &str| Some(text.to_owned());
        let here = StateOrigin::of(&tempfile::tempfile().unwrap()).unwrap();
        let saved = StateOrigin { machine_id: id("m"), product_uuid: id("p"), ..here };
        let of = |now: StateOrigin| now.provenance(Some(&saved));
        let container = StateOrigin { machine_id: id("n"), host_name: id("n"), ..saved.clone() };
        assert_eq!(of(container), Provenance::SameLock);
        let snapshot = StateOrigin { device: saved.device + 1, ..saved.clone() };
        assert_eq!(of(snapshot), Provenance::OtherBoot);
        let booted = StateOrigin { boot_id: id("b"), host_name: id("n"), ..saved.clone() };
        assert_eq!(of(StateOrigin { product_uuid: None, ..booted.clone() }), Provenance::OtherBoot);
        for copy in [
            StateOrigin { machine_id: id("n"), ..booted.clone() },
            StateOrigin { product_uuid: id("q"), ..booted },
            StateOrigin { inode: saved.inode + 1, ..saved.clone() },
        ] {
            assert!(matches!(of(copy), Provenance::Copy(_)));
        }
    }
}
