//! Makes the node's stores follow the chart's values `cluster.drives` and `cluster.capacity`.

use std::path::{Path, PathBuf};

use ashlar_admin::{Failure, FailureKind};
use ashlar_install::pod::{self, PodFiles, PodService};

use super::StoragePod;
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
        if let Some(dropped) = files.stores.iter().find(|store| !wanted.contains(store)) {
            check_may_drop(&files, dropped)?;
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

/// A value that was left out of a `helm upgrade` by mistake must not make one host after the other give up its replicas.
/// The refusal keeps this pod unready, which halts the upgrade.
fn check_may_drop(files: &PodFiles, store: &Path) -> Result<(), Failure> {
    let zone = zone::client(&files.members).and_then(ZoneSurvey::take);
    if zone.is_ok_and(|zone| zone.node(files.node).is_some_and(|node| node.replicas == 0)) {
        return Ok(());
    }
    let drive = store.parent().unwrap_or(store).display();
    Err(Failure::new(FailureKind::Conflict, format!("give up the drive {drive}"))
        .because("cluster.drives no longer names it, but this host's node may have replicas on it")
        .try_next(format!(
            "name it in cluster.drives, as `helm rollback` does. To give it up, run `ashlar node drain node-{} --wait`, \
             and afterwards the same with --cancel",
            files.node.unwrap_or_default()
        )))
}
