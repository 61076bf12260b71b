//! A managed volume on this host: attaches, mounts and releases it, also after this host was fenced.

use std::ffi::OsStr;
use std::path::Path;
use std::process::{Command, Stdio};

use ashlar_client::daemon::{self, DaemonStatus};
use ashlar_client::mount::{self, MkfsOptions};
use ashlar_host::{AttachOptions, FailureKind, FileSystem, MountOptions};
use tonic::Status;

use crate::volumes::{ManagedVolumes, in_use, status};

impl ManagedVolumes {
    /// None if no daemon answers for the volume.
    pub(crate) fn attachment(&self, volume: &str) -> Option<DaemonStatus> {
        daemon::status(&self.host.attachment_folder(volume).ok()?).ok()
    }

    /// Also one whose daemon has ended with its host.
    pub(crate) fn has_saved_attachment(&self, volume: &str) -> bool {
        self.host
            .attachment_folder(volume)
            .ok()
            .and_then(|it| daemon::find(it.parent()?, volume))
            .is_some()
    }

    /// Also if its daemon has ended with its host.
    pub(crate) fn is_reader(&self, volume: &str) -> bool {
        self.host.attachment_folder(volume).is_ok_and(|it| daemon::has_saved_reader(&it))
    }

    /// Whether another host may have the volume. An idle daemon does not notice that.
    pub(crate) fn is_fenced(&self, volume: &str) -> bool {
        self.attachment(volume).is_some_and(|here| {
            let has_ended = |now: Option<ashlar_proto::v1::Volume>| {
                now.is_none_or(|now| here.generation != 0 && now.generation > here.generation)
            };
            here.fenced.is_some() || self.glance(&here.volume).is_ok_and(has_ended)
        })
    }

    /// Refuses while the volume is mounted anywhere but at `own`. A detach would uncover the host's folder there, or
    /// leave a dead device.
    pub(crate) fn check_unpublished(&self, volume: &str, own: &Path) -> Result<(), Status> {
        let Some(home) =
            self.host.attachment_folder(volume).ok().and_then(|it| it.canonicalize().ok())
        else {
            return Ok(());
        };
        let file = home.join("fuse").join(ashlar_client::export::fuse::FILE_NAME);
        let places = [mount::mounts_of(&file), mount::device_binds_of(&file)].concat();
        // A shared mount can show `own` under a second path.
        let entry =
            |path: &Path| (path.parent().and_then(identity), path.file_name().map(OsStr::to_owned));
        match places.iter().find(|place| entry(place) != entry(own)) {
            None => Ok(()),
            Some(place) => Err(Status::failed_precondition(format!(
                "{volume} must first be unpublished from {}",
                place.display()
            ))),
        }
    }

    /// Sets whether this host attaches the volume only if it is encrypted.
    pub(crate) fn expect_encrypted(&self, volume: &str, expected: bool) -> Result<(), Status> {
        let folder = self.host.attachment_folder(volume).map_err(status)?;
        daemon::encrypted::set_expected(&folder, expected).map_err(at_path(&folder))
    }

    pub(crate) fn attach(
        &self,
        volume: &str,
        options: &AttachOptions,
    ) -> Result<DaemonStatus, Status> {
        if self.is_fenced(volume) {
            self.host.detach(volume, true).map_err(status)?;
        }
        Ok(self.host.attach(options).map_err(in_use(volume))?.status)
    }

    /// A blank volume gets the file system, or ext4. Without one, any that the volume has is mounted.
    pub(crate) fn mount(
        &self,
        volume: &str,
        folder: &Path,
        (file_system, read_only): (Option<FileSystem>, bool),
        flags: &str,
    ) -> Result<(), Status> {
        let mut options = MountOptions::new(volume, folder).options(flags);
        (options.format_if_blank, options.read_only) = (file_system, read_only);
        let file = self.attachment(volume).and_then(|here| here.fuse_file);
        if !read_only
            && mount::find(folder).is_none()
            && file.is_some_and(|it| mount::is_half_formatted(&it))
        {
            // The host that began the format may be dead.
            let make = MkfsOptions {
                file_system: file_system.unwrap_or(FileSystem::Ext4),
                overwrite: true,
            };
            return self.host.format_and_mount(&options, make).map(drop).map_err(status);
        }
        match self.host.mount(&options) {
            Err(failure) if file_system.is_none() && failure.kind() == FailureKind::Conflict => {
                options.format_if_blank = Some(FileSystem::Ext4);
                self.host.mount(&options)
            }
            other => other,
        }
        .map(drop)
        .map_err(status)
    }

    /// Unmounts and detaches. Uses force only where the writes can no longer succeed.
    pub(crate) fn release(&self, volume: &str, folder: &Path) -> Result<(), Status> {
        if self.is_fenced(volume) {
            self.host.detach(volume, true).map_err(status)?;
        }
        self.host.unmount(folder, false).map_err(status)?;
        let file = self.attachment(volume).and_then(|here| here.fuse_file);
        if let Some(file) = file.filter(|file| mount::mounts_of(file).is_empty()) {
            // The device of a raw block volume.
            mount::release(&file).map_err(|error| {
                let others = mount::mounts_elsewhere(&file).into_iter();
                Status::failed_precondition(
                    others
                        .fold(error.to_string(), |why, it| format!("{why}; it is mounted on {it}")),
                )
            })?;
        }
        self.host.detach(volume, false).map(drop).map_err(status)
    }
}

/// The smallest volume that is given such a file system. `mkfs.xfs` refuses less.
pub(crate) fn bytes_min(file_system: Option<FileSystem>) -> u64 {
    if file_system == Some(FileSystem::Xfs) { 300 << 20 } else { 8 << 20 }
}

pub(crate) fn file_system(name: &str) -> Result<Option<FileSystem>, Status> {
    match name {
        "" => Ok(None),
        "ext4" => Ok(Some(FileSystem::Ext4)),
        "xfs" => Ok(Some(FileSystem::Xfs)),
        _ => Err(Status::invalid_argument(format!("file system {name}: use ext4 or xfs"))),
    }
}

pub(crate) fn run(program: &str, arguments: &[&dyn AsRef<OsStr>]) -> Result<(), Status> {
    let mut command = Command::new(mount::find_program(program).unwrap_or_else(|_| program.into()));
    // No pipe for its progress: if this process is killed, the program must still finish.
    let output = command.args(arguments).stdin(Stdio::null()).stdout(Stdio::null()).output();
    let output = output.map_err(|error| Status::internal(format!("run {program}: {error}")))?;
    if output.status.success() {
        return Ok(());
    }
    Err(Status::internal(format!("{program}: {}", String::from_utf8_lossy(&output.stderr).trim())))
}

/// The same for all paths to one file.
pub(crate) fn identity(path: &Path) -> Option<(u64, u64)> {
    nix::sys::stat::stat(path).map(|it| (it.st_dev, it.st_ino)).ok()
}

pub(crate) fn at_path(path: &Path) -> impl Fn(std::io::Error) -> Status {
    move |error| Status::internal(format!("{}: {error}", path.display()))
}
