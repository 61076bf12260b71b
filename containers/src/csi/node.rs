//! The node's calls for a staged volume. Publishing is a bind mount of its file system, or of its device.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use ashlar_client::daemon::DaemonStatus;
use ashlar_client::mount::{self, Mounted};
use ashlar_env::mounts;
use nix::sys::statvfs::{FsFlags, statvfs};
use tonic::Status;

use super::access::{VolumeAccess, sizes};
use super::stage::{enlarge, lacks_journal, size_note};
use super::wire::{self, Empty};
use super::{CsiDriver, required, topology};
use crate::local::{at_path, identity, run};

/// Stage, statistics, expand, condition.
pub(super) const CAPABILITIES: &[i32] = &[1, 2, 3, 4];

/// Longer than a failover.
const ABNORMAL_WAIT_MILLIS: u64 = 10_000;

/// As in the mount table. Only the parent is resolved, because the mount itself may be dead.
pub(super) fn full_path(field: &str, path: &str) -> Result<PathBuf, Status> {
    let path = Path::new(required(field, path)?);
    let resolved = || Some(path.parent()?.canonicalize().ok()?.join(path.file_name()?));
    Ok(resolved().unwrap_or_else(|| path.to_owned()))
}

/// Whether the kernel has given up on a file system, or on writing it.
pub(super) fn has_stopped(mounted: &Mounted, read_only: bool) -> bool {
    let has = |option| mounts::at(&mounted.dir).is_some_and(|it| it.has_option(option));
    has("shutdown")
        || mounted.dir.metadata().is_err()
        || (!read_only && (has("ro") || has("emergency_ro")))
}

/// What is known to be wrong with a mounted file system.
fn damage(mounted: &Mounted, read_only: bool) -> Option<&'static str> {
    let counter = Path::new("/sys/fs/ext4").join(mounted.device.file_name()?).join("errors_count");
    if mounted.skips_journal() {
        Some("is mounted without its journal, so files may be missing")
    } else if has_stopped(mounted, read_only) {
        Some("has shut down or become read-only; `dmesg` says why, and a new pod mounts it again")
    } else {
        let has_met_errors = fs::read_to_string(counter).is_ok_and(|count| count.trim() != "0");
        (has_met_errors || (read_only && mounted.has_errors()))
            .then_some("has errors; the next writable mount checks it")
    }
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

    /// The staged folder or device. The kubelet does not stage again after a crash of the host, so this does.
    fn staged(&self, id: &str, folder: &Path, access: &VolumeAccess) -> Result<PathBuf, Status> {
        let is_staged = match access.is_block {
            true => self.attached(id).is_ok(),
            false => self
                .mounted(id, folder)
                .is_ok_and(|it| !lacks_journal(&it, access) && !has_stopped(&it, access.read_only)),
        };
        if !is_staged || self.volumes.is_fenced(id) {
            // The kubelet removes it once it has unstaged the volume.
            if mounts::at(folder).is_none() && !folder.exists() {
                return Err(Status::failed_precondition(format!("{id} is not staged")));
            }
            self.stage_in_turn(id, folder, access)?;
        }
        if access.is_block { device_of(&self.attached(id)?) } else { Ok(folder.to_owned()) }
    }

    pub(super) fn publish(&self, request: wire::PublishRequest) -> Result<Empty, Status> {
        let id = required("the volume", &request.volume_id)?;
        let target = full_path("the target path", &request.target_path)?;
        let access = VolumeAccess::of(request.capability.as_ref(), &request.context)?;
        let staged = full_path("the staging path", &request.staging_path)?;
        let read_only = request.readonly || access.read_only || access.has_flag("ro");
        if access.is_block && read_only && !access.read_only {
            let why = "a raw block volume is read-only only with an access mode for readers";
            return Err(Status::invalid_argument(why));
        }
        let _turn = self.volumes.turn(id)?;
        let source = self.staged(id, &staged, &access)?;
        if mounts::at(&target).is_none() {
            let made = match access.is_block {
                true => fs::File::options().create(true).append(true).open(&target).map(drop),
                false => fs::create_dir_all(&target),
            };
            made.map_err(at_path(&target))?;
            run("mount", &[&"--bind", &source, &target])?;
        }
        let is_read_only = statvfs(&target).is_ok_and(|it| it.flags().contains(FsFlags::ST_RDONLY));
        if identity(&source) != identity(&target) || (is_read_only && !read_only) {
            let why =
                format!("{} has another mount; delete the pod or allocation", target.display());
            return Err(Status::already_exists(why));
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
        let problem = problem.or_else(|| {
            Some(format!(
                "its file system {}",
                damage(&mount::find(&path)?, here.as_ref()?.read_only)?
            ))
        });
        let problem = problem.or_else(|| {
            let why = fs::read_to_string(size_note(&mount::find(&path)?)).ok()?;
            Some(format!("its file system is smaller than the volume: {why}"))
        });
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
        let bytes = self.volumes.grow(id, least)?;
        let path = full_path("the volume path", &request.path)?;
        if !read_only && mount::find(&path).is_some() {
            let mounted = self.mounted(id, &path)?;
            enlarge(&mounted)?;
            fs::remove_file(size_note(&mounted)).ok();
        }
        Ok(wire::Capacity { bytes })
    }

    fn attached(&self, id: &str) -> Result<DaemonStatus, Status> {
        let missing = || Status::not_found(format!("{id} is not attached to this host"));
        self.volumes.attachment(id).ok_or_else(missing)
    }

    pub(super) fn mounted(&self, id: &str, folder: &Path) -> Result<Mounted, Status> {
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

pub(super) fn device_of(attached: &DaemonStatus) -> Result<PathBuf, Status> {
    let file = attached.fuse_file.as_ref();
    let file = file.ok_or_else(|| Status::failed_precondition("this host has no FUSE"))?;
    mount::block_device(file, attached.read_only)
        .map_err(|error| Status::failed_precondition(error.to_string()))
}
