//! Staging: attaches a volume, and mounts its file system whole: with its journal replayed, at the volume's size.

use std::fs;
use std::path::{Path, PathBuf};

use ashlar_client::mount::{self, Mounted};
use ashlar_host::{AttachOptions, FileSystem, MountOptions};
use tonic::{Code, Status};

use super::access::VolumeAccess;
use super::controller::client_of;
use super::node::{device_of, full_path, has_stopped};
use super::wire::{self, Empty};
use super::{CsiDriver, required};
use crate::local::{at_path, run};
use crate::volumes::status;

/// A file system may leave out a shorter end of its volume.
const UNUSED_BYTES_MIN: u64 = 4 << 20;

pub(super) fn enlarge(mounted: &Mounted) -> Result<(), Status> {
    match mounted.file_system {
        FileSystem::Ext4 => run("resize2fs", &[&mounted.device]).map_err(|error| {
            Status::internal(format!(
                "enlarge a mounted ext4, which needs CAP_SYS_RESOURCE: {}",
                error.message()
            ))
        }),
        FileSystem::Xfs => run("xfs_growfs", &[&"-d", &mounted.device]),
    }
}

/// The file in the attachment's folder that says why the file system is smaller than its volume, if it is.
pub(super) fn size_note(mounted: &Mounted) -> PathBuf {
    mounted.file.parent().unwrap_or(&mounted.file).with_file_name("not-enlarged")
}

/// Whether the mount may lack files that were synced, and the user has not asked for that.
pub(super) fn lacks_journal(mounted: &Mounted, access: &VolumeAccess) -> bool {
    mounted.skips_journal() && !access.has_flag("norecovery") && !access.has_flag("noload")
}

impl CsiDriver {
    pub(super) fn stage(&self, request: wire::StageRequest) -> Result<Empty, Status> {
        let id = required("the volume", &request.volume_id)?;
        let folder = full_path("the staging path", &request.staging_path)?;
        let access = VolumeAccess::of(request.capability.as_ref(), &request.context)?;
        let _turn = self.volumes.turn(id)?;
        self.stage_in_turn(id, &folder, &access).map(|()| Empty {})
    }

    pub(super) fn stage_in_turn(
        &self,
        id: &str,
        folder: &Path,
        access: &VolumeAccess,
    ) -> Result<(), Status> {
        let client = client_of(&self.node_info(Empty {})?.node_id).unwrap_or_default();
        let is_unused = match self.volumes.check_unpublished(id, folder) {
            Err(refusal) if self.volumes.is_fenced(id) => {
                let why = format!("this node was fenced; {}", refusal.message());
                return Err(Status::failed_precondition(why));
            }
            unpublished => unpublished.is_ok(),
        };
        let staging = VolumeStaging { driver: self, id, folder, access, client, is_unused };
        let staged = if access.read_only { staging.for_readers() } else { staging.for_writers() };
        // The kubelet does not unstage what was refused.
        if staged.is_err() && is_unused {
            drop(staging.release());
        }
        staged
    }

    pub(super) fn unstage(&self, request: wire::VolumeAtPath) -> Result<Empty, Status> {
        let id = required("the volume", &request.volume_id)?;
        let folder = full_path("the staging path", &request.path)?;
        let _turn = self.volumes.turn(id)?;
        self.volumes.check_unpublished(id, &folder)?;
        self.volumes.release(id, &folder)?;
        mount::free_abandoned();
        Ok(Empty {})
    }
}

struct VolumeStaging<'a> {
    driver: &'a CsiDriver,
    id: &'a str,
    folder: &'a Path,
    access: &'a VolumeAccess,
    client: String,
    /// No workload of this node has it, so it may be unmounted.
    is_unused: bool,
}

impl VolumeStaging<'_> {
    fn for_writers(&self) -> Result<(), Status> {
        let resumes = self.driver.volumes.has_saved_attachment(self.id);
        self.check_published(resumes)?;
        self.attach(false)?;
        // The controller may have withdrawn it meanwhile, and found nothing to fence.
        self.check_published(resumes)?;
        if self.access.is_block {
            return Ok(());
        }
        let mounted = self.mount()?;
        if !self.is_unused {
            return Ok(());
        }
        // It may have been restored into a larger volume.
        let is_whole = mounted.unused_bytes().is_some_and(|bytes| bytes < UNUSED_BYTES_MIN);
        let mut enlarged = if is_whole { Ok(()) } else { enlarge(&mounted) };
        if enlarged.is_err() && mounted.can_grow_unmounted() {
            self.driver.volumes.host.unmount(self.folder, false).map_err(status)?;
            // resize2fs judges the outcome: it refuses what was not checked, or still has errors.
            drop(run("e2fsck", &[&"-fp", &mounted.file]));
            enlarged = run("resize2fs", &[&mounted.file]);
            self.mount()?;
        }
        // A volume cannot shrink, so a refusal would lock its workload out for good.
        let note = size_note(&mounted);
        fs::remove_file(&note).ok();
        enlarged.or_else(|error| {
            tracing::warn!(volume = self.id, "cannot enlarge the file system: {}", error.message());
            fs::write(&note, error.message()).map_err(at_path(&note))
        })
    }

    fn for_readers(&self) -> Result<(), Status> {
        if self.access.is_block {
            return self.attach(true);
        }
        // A driver may have been killed during a replay.
        if self.is_unused && !self.driver.volumes.is_reader(self.id) {
            self.release()?;
        }
        self.attach(true)?;
        let refused = |why: &str| {
            Status::failed_precondition(format!(
                "{} may lack files that were synced until its journal is replayed, which needs a moment as its only \
                 user; to read a volume that is being written, clone it: {why}",
                self.id
            ))
        };
        match self.mount() {
            Ok(mounted) if !lacks_journal(&mounted, self.access) => return Ok(()),
            // Release 91f60c66 has skipped empty journals too.
            Ok(mounted) if !self.is_unused && mounted.is_clean_ext4() => return Ok(()),
            Ok(_) if !self.is_unused => return Err(refused("first stop its pods on this node")),
            // Without its journal, the kernel may not mount it at all.
            Err(error) if !self.is_unused || error.code() != Code::Internal => return Err(error),
            Err(error) if self.is_whole_without_options() => return Err(error),
            Ok(_) | Err(_) => {}
        }
        self.release()?;
        self.attach(false).map_err(|error| refused(error.message()))?;
        self.driver.volumes.host.mount(&MountOptions::new(self.id, self.folder)).map_err(status)?;
        self.release()?;
        self.attach(true)?;
        match lacks_journal(&self.mount()?, self.access) {
            true => Err(refused("another host has mounted it since")),
            false => Ok(()),
        }
    }

    fn is_whole_without_options(&self) -> bool {
        let plain = MountOptions::new(self.id, self.folder).options("ro");
        self.driver.volumes.host.mount(&plain).is_ok_and(|it| !it.journal_skipped)
    }

    /// Refuses a call that has outlived its ControllerPublishVolume. Without a control plane, only an attachment that
    /// this node has already can go on.
    fn check_published(&self, resumes: bool) -> Result<(), Status> {
        let (volumes, id) = (&self.driver.volumes, self.id);
        let found = if resumes { volumes.glance(id).ok().flatten() } else { volumes.find(id)? };
        if found
            .and_then(|it| it.publication)
            .is_some_and(|known| !known.client_names.contains(&self.client))
        {
            let why = format!(
                "{id} is not published to this node; if the controller is of an earlier release, upgrade it and run \
                 `ashlar detach {id} --force`"
            );
            return Err(Status::failed_precondition(why));
        }
        Ok(())
    }

    fn attach(&self, read_only: bool) -> Result<(), Status> {
        let mut options = AttachOptions::new(self.id);
        options.client_name = Some(self.client.clone());
        options.read_only = read_only;
        options.encrypted = self.access.encrypted;
        options.locality = self.access.locality;
        options.standby = self.access.migrates;
        let attached = self.driver.volumes.attach(self.id, &options)?;
        if self.access.is_block { device_of(&attached).map(drop) } else { Ok(()) }
    }

    fn mount(&self) -> Result<Mounted, Status> {
        let VolumeAccess { file_system, read_only, mount_flags, .. } = self.access;
        if self.driver.mounted(self.id, self.folder).is_ok_and(|it| has_stopped(&it, *read_only)) {
            if !self.is_unused {
                let why = format!(
                    "the file system of {} has failed; first delete the pods that use it",
                    self.id
                );
                return Err(Status::failed_precondition(why));
            }
            // Its last writes have failed already, so there is nothing to sync.
            nix::mount::umount(self.folder).map_err(|errno| at_path(self.folder)(errno.into()))?;
        }
        let how = (*file_system, *read_only);
        self.driver.volumes.mount(self.id, self.folder, how, &mount_flags.join(","))?;
        self.driver.mounted(self.id, self.folder)
    }

    fn release(&self) -> Result<(), Status> {
        self.driver.volumes.release(self.id, self.folder)
    }
}
