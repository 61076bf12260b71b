//! The node's calls. Staging attaches a volume and mounts its file system; publishing is a bind mount of that, or of
//! the device of a raw block volume.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use ashlar_client::daemon::DaemonStatus;
use ashlar_client::mount::{self, Mounted};
use ashlar_env::mounts;
use ashlar_host::{AttachOptions, FileSystem};
use nix::sys::statvfs::{FsFlags, statvfs};
use tonic::Status;

use super::access::{VolumeAccess, sizes};
use super::controller::client_of;
use super::wire::{self, Empty};
use super::{CsiDriver, required, topology};
use crate::local::{at_path, run};
use crate::volumes::status;

/// Stage, statistics, expand, condition.
pub(super) const CAPABILITIES: &[i32] = &[1, 2, 3, 4];

/// Longer than a failover.
const ABNORMAL_WAIT_MILLIS: u64 = 10_000;

/// As in the mount table. Only the parent is resolved, because the mount itself may be dead.
fn full_path(field: &str, path: &str) -> Result<PathBuf, Status> {
    let path = Path::new(required(field, path)?);
    let resolved = || Some(path.parent()?.canonicalize().ok()?.join(path.file_name()?));
    Ok(resolved().unwrap_or_else(|| path.to_owned()))
}

fn enlarge(mounted: &Mounted) -> Result<(), Status> {
    match mounted.file_system {
        FileSystem::Ext4 => run("resize2fs", &[&mounted.device]),
        FileSystem::Xfs => run("xfs_growfs", &[&"-d", &mounted.device]),
    }
}

/// Mounts it again, because a remount refuses or ignores many options.
fn apply_flags(mounted: &Mounted, access: &VolumeAccess) -> Result<(), Status> {
    // `ro` is for the bind mount: here it would make the next call find another kind of mount.
    let mut flags: Vec<_> =
        access.mount_flags.iter().map(String::as_str).filter(|it| *it != "ro").collect();
    if flags.is_empty() {
        return Ok(());
    }
    if !flags.iter().any(|flag| flag.contains("atime")) {
        flags.push("noatime");
    }
    if mounted.file_system == FileSystem::Xfs {
        // A clone may be mounted beside its source.
        flags.push("nouuid");
    }
    flags.push(if access.read_only { "ro,norecovery" } else { "rw" });
    let Mounted { device, dir, file_system, .. } = mounted;
    // The kernel would free the device with its mount.
    let _held = fs::File::open(device).map_err(at_path(device))?;
    nix::mount::umount(dir).map_err(|errno| at_path(dir)(errno.into()))?;
    run("mount", &[&"-t", &file_system.name(), &"-o", &flags.join(","), device, dir])
        .map_err(|error| Status::invalid_argument(format!("mount options: {}", error.message())))
}

impl CsiDriver {
    pub(super) fn node_info(&self, _: Empty) -> Result<wire::NodeInfo, Status> {
        let zone = match (&self.node_zone, self.volumes.control.default_zone()) {
            (Some(zone), _) => zone.clone(),
            (None, Some(zone)) => zone.to_owned(),
            (None, None) => match <[String; 1]>::try_from(self.volumes.zones()?) {
                Ok([only]) => only,
                Err(_) => {
                    let why = "this host's zone is not known: write it to /etc/ashlar/zone";
                    return Err(Status::failed_precondition(why));
                }
            },
        };
        let node_id = format!("{}@{zone}", self.node_name);
        Ok(wire::NodeInfo { node_id, topology: Some(topology(&zone)) })
    }

    pub(super) fn stage(&self, request: wire::StageRequest) -> Result<Empty, Status> {
        let id = required("the volume", &request.volume_id)?;
        let folder = full_path("the staging path", &request.staging_path)?;
        let access = VolumeAccess::of(request.capability.as_ref())?;
        let _turn = self.volumes.turn(id)?;
        let mut options = AttachOptions::new(id);
        options.client_name = client_of(&self.node_info(Empty {})?.node_id);
        options.read_only = access.read_only;
        options.encrypted = request.context.get("encrypted").is_some_and(|it| it == "true");
        let unpublished = self.volumes.check_unpublished(id, &folder);
        if let Err(refusal) = &unpublished
            && self.volumes.is_fenced(id)
        {
            return Err(Status::failed_precondition(format!(
                "this node was fenced; {}",
                refusal.message()
            )));
        }
        let attached = self.volumes.attach(id, &options)?;
        if access.is_block {
            return device_of(&attached).map(|_| Empty {});
        }
        self.volumes.mount(id, &folder, (access.file_system, access.read_only))?;
        let mounted = self.mounted(id, &folder)?;
        if unpublished.is_ok() {
            apply_flags(&mounted, &access)
                .inspect_err(|_| drop(self.volumes.release(id, &folder)))?;
        }
        // It may have been restored into a larger volume.
        if !access.read_only
            && let Err(error) = enlarge(&mounted)
        {
            tracing::warn!(volume = id, "cannot enlarge the file system: {}", error.message());
        }
        Ok(Empty {})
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

    pub(super) fn publish(&self, request: wire::PublishRequest) -> Result<Empty, Status> {
        let id = required("the volume", &request.volume_id)?;
        let target = full_path("the target path", &request.target_path)?;
        let access = VolumeAccess::of(request.capability.as_ref())?;
        let staged = full_path("the staging path", &request.staging_path)?;
        let read_only = request.readonly || access.mount_flags.iter().any(|flag| flag == "ro");
        let _turn = self.volumes.turn(id)?;
        let not_staged = |_| Status::failed_precondition(format!("{id} is not staged"));
        let source = if access.is_block {
            if read_only && !access.read_only {
                let why = "a raw block volume is read-only only with an access mode for readers";
                return Err(Status::invalid_argument(why));
            }
            device_of(&self.attached(id).map_err(not_staged)?)?
        } else {
            self.mounted(id, &staged).map_err(not_staged)?.dir
        };
        if mounts::at(&target).is_none() {
            let made = match access.is_block {
                true => fs::File::options().create(true).append(true).open(&target).map(drop),
                false => fs::create_dir_all(&target),
            };
            made.map_err(at_path(&target))?;
            run("mount", &[&"--bind", &source, &target])?;
        }
        let identity = |path| nix::sys::stat::stat(path).map(|it| (it.st_dev, it.st_ino)).ok();
        let is_read_only = statvfs(&target).is_ok_and(|it| it.flags().contains(FsFlags::ST_RDONLY));
        if identity(&source) != identity(&target)
            || (is_read_only && !read_only && !access.read_only)
        {
            return Err(Status::already_exists(format!("{} has another mount", target.display())));
        }
        // Also after a driver that was killed between the two steps.
        if read_only && !is_read_only {
            run("mount", &[&"-o", &"remount,bind,ro", &target])?;
        }
        Ok(Empty {})
    }

    pub(super) fn unpublish(&self, request: wire::VolumeAtPath) -> Result<Empty, Status> {
        let id = required("the volume", &request.volume_id)?;
        let target = full_path("the target path", &request.path)?;
        let _turn = self.volumes.turn(id)?;
        while mounts::at(&target).is_some() {
            nix::mount::umount(&target).map_err(|errno| at_path(&target)(errno.into()))?;
        }
        match if target.is_dir() { fs::remove_dir(&target) } else { fs::remove_file(&target) } {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(at_path(&target)(error)),
            _ => Ok(Empty {}),
        }
    }

    pub(super) fn statistics(
        &self,
        request: wire::VolumeAtPath,
    ) -> Result<wire::Statistics, Status> {
        let id = required("the volume", &request.volume_id)?;
        let path = published(&request.path)?;
        let here = self.volumes.attachment(id);
        let is_served = |file: &PathBuf| {
            mount::device_binds_of(file).contains(&path) || mount::mounts_of(file).contains(&path)
        };
        let problem = match &here {
            None => Some("its attach daemon does not answer".to_owned()),
            Some(here) if here.waiting_millis >= ABNORMAL_WAIT_MILLIS => {
                Some(ashlar_client::daemon::Waits::of(here).to_string())
            }
            Some(here) if here.fenced.is_none() && !here.fuse_file.iter().any(is_served) => {
                Some("this path belongs to an attachment that has ended".to_owned())
            }
            Some(here) => here.fenced.as_ref().map(|why| format!("fenced: {why}")),
        };
        let usage = |unit, [total, free, available]: [u64; 3]| wire::Usage {
            available,
            total,
            used: total.saturating_sub(free),
            unit,
        };
        let usage = match (mount::find(&path), statvfs(&path)) {
            (Some(_), Ok(it)) => vec![
                usage(
                    1,
                    [it.blocks(), it.blocks_free(), it.blocks_available()]
                        .map(|n| n * it.fragment_size()),
                ),
                usage(2, [it.files(), it.files_free(), it.files_available()]),
            ],
            _ => here.iter().map(|here| usage(1, [here.size_bytes, 0, 0])).collect(),
        };
        let condition = wire::Condition {
            abnormal: problem.is_some(),
            message: problem.unwrap_or_else(|| "ok".to_owned()),
        };
        Ok(wire::Statistics { usage, condition: Some(condition) })
    }

    pub(super) fn grow_file_system(
        &self,
        request: wire::NodeExpandRequest,
    ) -> Result<wire::Capacity, Status> {
        let id = required("the volume", &request.volume_id)?;
        required("the volume path", &request.path)?;
        let least = *sizes(request.capacity_range.as_ref())?.start();
        let _turn = self.volumes.turn(id)?;
        let read_only = self.attached(id)?.read_only;
        let bytes = self.volumes.host.grow(id, least).map_err(status)?;
        let path = full_path("the volume path", &request.path)?;
        if !read_only && mount::find(&path).is_some() {
            enlarge(&self.mounted(id, &path)?)?;
        }
        Ok(wire::Capacity { bytes })
    }

    fn attached(&self, id: &str) -> Result<DaemonStatus, Status> {
        let missing = || Status::not_found(format!("{id} is not attached to this host"));
        self.volumes.attachment(id).ok_or_else(missing)
    }

    fn mounted(&self, id: &str, folder: &Path) -> Result<Mounted, Status> {
        let file = self.attached(id)?.fuse_file;
        let mounted = mount::find(folder).filter(|mounted| Some(&mounted.file) == file.as_ref());
        mounted.ok_or_else(|| Status::not_found(format!("{id} is not at {}", folder.display())))
    }
}

fn published(path: &str) -> Result<PathBuf, Status> {
    let path = full_path("the volume path", path)?;
    match mounts::at(&path) {
        Some(_) => Ok(path),
        None => Err(Status::not_found(format!("nothing is mounted at {}", path.display()))),
    }
}

fn device_of(attached: &DaemonStatus) -> Result<PathBuf, Status> {
    let file = attached.fuse_file.as_ref();
    let file = file.ok_or_else(|| Status::failed_precondition("this host has no FUSE"))?;
    mount::block_device(file, attached.read_only)
        .map_err(|error| Status::failed_precondition(error.to_string()))
}
