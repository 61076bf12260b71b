//! Makes the node's stores follow the chart's values `cluster.drives` and `cluster.capacity`.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use ashlar_admin::{Failure, FailureKind};
use ashlar_install::pod::{self, PodFiles, PodService};

use super::StoragePod;
use super::enrolment::Membership;
use super::zone::{self, ZoneSurvey};
use crate::at;

/// The folder of the store on a drive.
const STORE: &str = "store";

impl StoragePod {
    pub(super) fn drives(&self) -> &[PathBuf] {
        match &self.options.drives[..] {
            [] => std::slice::from_ref(&self.options.default_drive),
            named => named,
        }
    }

    pub(super) fn follow_drives(&self) -> Result<(), Failure> {
        let files = PodFiles::read()?;
        if files.node.is_none() {
            return Ok(());
        }
        let wanted = Vec::from_iter(self.drives().iter().map(|drive| drive.join(STORE)));
        if let Some(first) =
            files.stores.first().filter(|_| !wanted.iter().any(|it| files.stores.contains(it)))
        {
            check_may_drop_all(&files, first)?;
        }
        if wanted.iter().any(|store| !files.stores.contains(store)) {
            check_apart(self.drives())?;
        }
        if pod::set_stores(&wanted, self.capacity_bytes()?)? {
            self.servers.restart(PodService::Node);
        }
        Ok(())
    }

    /// A store usually offers 90 % of its file system. The default drive is on the host's own disk, where the kubelet
    /// evicts pods long before that, so it offers half.
    fn capacity_bytes(&self) -> Result<Option<u64>, Failure> {
        if self.options.capacity_bytes.is_some() || !self.options.drives.is_empty() {
            return Ok(self.options.capacity_bytes);
        }
        let drive = &self.options.default_drive;
        let found = nix::sys::statvfs::statvfs(drive).map_err(at(drive))?;
        Ok(Some(found.blocks() * found.fragment_size() / 2))
    }
}

/// Two stores on one file system would each offer its whole space. Such a folder is usually a drive that is not mounted.
fn check_apart(drives: &[PathBuf]) -> Result<(), Failure> {
    let mut by_device = BTreeMap::new();
    for drive in drives {
        if let Some(other) = by_device.insert(drive.metadata().map_err(at(drive))?.dev(), drive) {
            return Err(Failure::new(
                FailureKind::Usage,
                format!("use the drive {}", drive.display()),
            )
            .because(format!("it is on the same file system as {}", other.display()))
            .try_next(
                "mount a drive there and delete this pod, or take it out of cluster.drives",
            ));
        }
    }
    Ok(())
}

/// A value that was left out of a `helm upgrade` by mistake must not make one host after the other give up all its
/// drives. The refusal keeps this pod unready, which halts the upgrade.
///
/// Some of the drives may go: the pod is then unready until their replicas are rebuilt, so the other hosts wait.
fn check_may_drop_all(files: &PodFiles, store: &Path) -> Result<(), Failure> {
    let is_empty = |zone: ZoneSurvey| zone.node(files.node).is_none_or(|node| node.replicas == 0);
    // The first join may have failed because of these drives.
    if Membership::read()?.is_none()
        || zone::client(&files.members).and_then(ZoneSurvey::take).is_ok_and(is_empty)
    {
        return Ok(());
    }
    let drive = store.parent().unwrap_or(store).display();
    Err(Failure::new(FailureKind::Conflict, format!("give up the drive {drive}"))
        .because("cluster.drives no longer names it, but this host's node may have replicas on it")
        .try_next("name it in cluster.drives, as `helm rollback` does. To move to other drives, add those in one upgrade, and drop this one in the next"))
}
