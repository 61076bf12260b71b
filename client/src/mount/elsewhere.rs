//! Finds mounts of a device in other mount namespaces: those of containers, services with private mounts,
//! `unshare`.
//!
//! Best effort: processes that this one may not inspect are skipped.

use ashlar_env::mounts::MountEntry;
use std::collections::BTreeSet;
use std::fmt;
use std::path::{Path, PathBuf};

/// A mount in another mount namespace, and one process of that namespace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ForeignMount {
    /// Mount point, as that process sees it.
    pub dir: PathBuf,
    /// Process id.
    pub pid: u32,
    /// Name of the process.
    pub name: String,
}

impl ForeignMount {
    /// Path to it from here, through `/proc/PID/root`.
    pub(super) fn way(&self) -> PathBuf {
        let dir = self.dir.strip_prefix("/").unwrap_or(&self.dir);
        Path::new("/proc").join(self.pid.to_string()).join("root").join(dir)
    }
}

impl fmt::Display for ForeignMount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { dir, pid, name } = self;
        write!(f, "{} in the mount namespace of process {pid} ({name})", dir.display())
    }
}

/// Mounts of a device in other mount namespaces, with one process for each namespace.
pub(super) fn mounts_of(device: &Path) -> Vec<ForeignMount> {
    let Some(name) = device.file_name() else { return Vec::new() };
    let number = std::fs::read_to_string(Path::new("/sys/block").join(name).join("dev"));
    let number = number.unwrap_or_default();
    matching(|mount| mount.number == number.trim())
}

/// The same for any mounts.
pub(super) fn matching(mut is_wanted: impl FnMut(&MountEntry) -> bool) -> Vec<ForeignMount> {
    let namespace = |process: &Path| std::fs::read_link(process.join("ns/mnt")).ok();
    let mut seen: BTreeSet<_> = namespace(Path::new("/proc/self")).into_iter().collect();
    let mut found = Vec::new();
    for entry in std::fs::read_dir("/proc").into_iter().flatten().flatten() {
        let process = entry.path();
        let Some(pid) = entry.file_name().to_str().and_then(|name| name.parse().ok()) else {
            continue;
        };
        let Some(namespace) = namespace(&process).filter(|namespace| !seen.contains(namespace))
        else {
            continue;
        };
        let table = ashlar_env::mounts::of_process(&process);
        // Empty if the process has just ended; another one may be in the same namespace.
        if table.is_empty() {
            continue;
        }
        seen.insert(namespace);
        let mounts = table.into_iter().filter(&mut is_wanted);
        let name =
            std::fs::read_to_string(process.join("comm")).unwrap_or_default().trim().to_owned();
        found.extend(mounts.map(|mount| ForeignMount { dir: mount.dir, pid, name: name.clone() }));
    }
    found
}

/// The devices of which this folder, or something in it, is bound in any mount namespace.
#[doc(hidden)]
#[must_use]
pub fn devices_bound_from(folder: &Path) -> BTreeSet<PathBuf> {
    let is_bind = |mount: &MountEntry| mount.root.starts_with(folder);
    let here = ashlar_env::mounts::of_process("/proc/self").into_iter().filter(is_bind);
    let mut devices: BTreeSet<_> = here.map(|mount| mount.source).collect();
    matching(|mount| is_bind(mount) && devices.insert(mount.source.clone()));
    devices
}
