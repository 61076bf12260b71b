//! Mounts a volume's file system in a folder of this host, and unmounts it.
//!
//! A mount attaches the volume first if necessary. An unmount leaves it attached unless it is forced, because NBD
//! clients may use it. The steps of a mount are in `client/src/mount.rs`.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use std::{fs, io};

use ashlar_admin::internal::quoted;
use ashlar_admin::{Failure, FailureKind};
use ashlar_client::mount::{self, FileSystem, MkfsOptions, MountFailure, Mounted, Unmounted};
use ashlar_client::snapshot_reader::names_snapshot;
use ashlar_client::{daemon, holder};
use ashlar_env::task::PARENT_VARIABLE;
use ashlar_host_base::failures::from_mount;
use nix::errno::Errno;
use serde::{Deserialize, Serialize};

use crate::attach::{self, AttachOptions, FoundAttachment};
use crate::{Host, detach, reap};

pub(crate) mod boot;
mod repeat;
mod stall;

use stall::StallTimer;

/// Polling interval for the exit of the unmount process.
const CHECK_EVERY: Duration = Duration::from_millis(10);

/// How to mount a volume.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct MountOptions {
    volume: String,
    folder: PathBuf,
    /// Create this file system if the volume is blank. Any content other than such a file system is refused.
    pub format_if_blank: Option<FileSystem>,
    /// Mount read-only.
    pub read_only: bool,
    /// Refuse a volume that is not encrypted.
    pub encrypted: bool,
    options: String,
}

impl MountOptions {
    /// The defaults for the volume with this id or name. The folder is created if it does not exist. A local snapshot,
    /// named `VOLUME@NAME`, is mounted read-only.
    pub fn new(volume: impl Into<String>, folder: impl Into<PathBuf>) -> Self {
        let volume = volume.into();
        Self {
            read_only: names_snapshot(&volume),
            volume,
            folder: folder.into(),
            ..Self::default()
        }
    }

    /// Sets comma-separated options as in fstab(5). `ro` and `encrypted` among them set those fields, and
    /// `locality=` is for a new attachment. A mount that exists keeps its options.
    #[must_use]
    pub fn options(mut self, options: &str) -> Self {
        self.read_only |= options.rsplit(',').find(|it| ["ro", "rw"].contains(it)) == Some("ro");
        self.encrypted |= options.split(',').any(|it| it == "encrypted");
        Self { options: options.to_owned(), ..self }
    }
}

impl Host {
    /// Mounts a volume, unless it is mounted there in the same way. Attaches it if necessary.
    ///
    /// # Errors
    /// Any error from the control plane or the host. A conflict if it is mounted elsewhere or in another way.
    pub fn mount(&self, options: &MountOptions) -> Result<MountedVolume, Failure> {
        repeat::mount_unless(
            options,
            self,
            None,
            options.format_if_blank.map(MkfsOptions::from),
            |_| true,
        )
    }

    /// Mounts a volume or one of its partitions as `ashlar mount` does. Unlike [`Self::mount`], it accepts an existing
    /// mount only if that shows the whole file system, and has each of `nosuid`, `nodev` and `noexec` that `options`
    /// ask for. `mkfs` creates a file system before a new mount of the whole volume.
    ///
    /// # Errors
    /// As [`Self::mount`].
    pub fn mount_exactly(
        &self,
        options: &MountOptions,
        partition: Option<u32>,
        mkfs: Option<MkfsOptions>,
    ) -> Result<MountedVolume, Failure> {
        repeat::mount_unless_mounted(options, self, partition, mkfs)
    }

    /// Creates a file system on a volume that is not mounted, and mounts it. With `overwrite` in `mkfs`, every call
    /// erases the volume.
    ///
    /// # Errors
    /// Any error from the control plane or the host. A conflict if the volume is mounted, even at this folder.
    pub fn format_and_mount(
        &self,
        options: &MountOptions,
        mkfs: MkfsOptions,
    ) -> Result<MountedVolume, Failure> {
        mount_anew(options, self, None, Some(mkfs))
    }

    /// Unmounts the volume at a folder, if there is one. With `force`, pending writes fail and the attachment ends.
    ///
    /// # Errors
    /// If the folder is in use, or the last writes fail or stall.
    pub fn unmount(&self, folder: &Path, force: bool) -> Result<UnmountedVolume, Failure> {
        let what = format!("unmount {}", folder.display());
        let folder = full_path(folder);
        let Some(mounted) = mount::find(&folder) else {
            return Ok(UnmountedVolume::gone(folder, true));
        };
        if force {
            return unmount_by_force(&what, folder, &mounted.file, self);
        }
        // Without a daemon the final writes would block, so restart it.
        if let Some(attachment) = detach::folder_of(&mounted.file)
            && let Ok(Some(holder)) = holder::status(&attachment)
            && !holder.is_served
        {
            attach::follow(&attachment)?;
        }
        unmount_within(&what, &folder, &mounted.file, self)
    }

    /// Unmounts a folder in this process, without a timeout: [`Self::unmount`] runs this in a child process. If the
    /// volume is stuck, the calling process cannot be killed. `what` names the operation in a failure.
    ///
    /// # Errors
    /// As [`Self::unmount`], and if no volume is mounted there.
    pub fn unmount_in_process(what: &str, folder: PathBuf) -> Result<UnmountedVolume, Failure> {
        let unmounted = mount::unmount(&folder)
            .map_err(|error| name_users(from_mount(what, &error), &error))?;
        Ok(UnmountedVolume::of(folder, unmounted))
    }
}

/// Mounts a volume that is not mounted, or one of its partitions.
fn mount_anew(
    arguments: &MountOptions,
    host: &Host,
    partition: Option<u32>,
    make: Option<MkfsOptions>,
) -> Result<MountedVolume, Failure> {
    let what = || format!("mount volume {} on {}", arguments.volume, arguments.folder.display());
    // Check before attaching, so that a host that cannot mount is left unchanged.
    mount::possible().map_err(|error| Failure::new(FailureKind::Error, what()).because(error))?;
    let locality = arguments.options.rsplit(',').find_map(|it| it.strip_prefix("locality="));
    let locality = locality.map(str::parse).transpose();
    let locality =
        locality.map_err(|why: &str| Failure::new(FailureKind::Usage, what()).because(why))?;
    host.end_outdated_snapshots(&arguments.volume)?;
    let mut made = CreatedByMount::before(arguments, host);
    made.make_folder(&arguments.folder)
        .map_err(|error| Failure::new(FailureKind::Error, what()).because(error))?;
    let mut attach = AttachOptions::new(&arguments.volume);
    attach.read_only = arguments.read_only;
    attach.encrypted = arguments.encrypted;
    attach.locality = locality;
    let FoundAttachment { report, is_new } = attach::find_or_start(&attach, host)
        .inspect_err(|_| made.remove_folder(&arguments.folder))?;
    made.attachment &= is_new;
    let is_standby = report.status.generation == 0 && !report.status.read_only;
    let Some(file) = report.status.fuse_file.filter(|_| !is_standby) else {
        let why = match is_standby {
            true => "it is a standby: a mount would take the volume from its client",
            false => "it is attached without a FUSE file (--no-fuse), which a mount needs",
        };
        let failure = Failure::new(FailureKind::Conflict, what())
            .because(why)
            .try_next(format!("ashlar detach {}, then mount it", arguments.volume));
        return Err(made.roll_back(arguments, host, failure, false));
    };
    clear_dead(&what(), &arguments.folder)
        .map_err(|failure| made.roll_back(arguments, host, failure, false))?;
    let how = (arguments.read_only, arguments.options.as_str());
    let mount =
        |make| mount::mount_part(host.timeout, &file, &arguments.folder, partition, make, how);
    let mounted = mount(make.filter(|_| partition.is_none())).or_else(|error| {
        match (&error, arguments.format_if_blank) {
            (MountFailure::HasContent { what, .. }, Some(wanted)) if *what == wanted.name() => {
                mount(None)
            }
            _ => Err(error),
        }
    });
    let mounted = mounted.map_err(|error| {
        let failure = name_users(from_mount(&what(), &error), &error);
        let repair = repair(&error, &arguments.volume, (&file, partition));
        let has_begun = make.is_some()
            && repair.is_none()
            && !matches!(error, MountFailure::HasContent { .. } | MountFailure::Mounted(..));
        let failure = repair.into_iter().fold(failure, Failure::because);
        advise(made.roll_back(arguments, host, failure, has_begun), &error, arguments)
    })?;
    Ok(MountedVolume::of(&arguments.volume, mounted))
}

/// Side effects of a mount command, rolled back if it fails.
#[derive(Debug)]
struct CreatedByMount {
    attachment: bool,
    folder: bool,
}

impl CreatedByMount {
    fn before(arguments: &MountOptions, host: &Host) -> Self {
        let kept = daemon::find(&host.attachments, &arguments.volume);
        Self { attachment: kept.is_none(), folder: false }
    }

    /// Creates the folder, unless it is there.
    fn make_folder(&mut self, folder: &Path) -> io::Result<()> {
        if dead_mount(folder).is_some() {
            return Ok(());
        }
        self.folder = !folder.exists();
        fs::create_dir_all(folder)
    }

    fn remove_folder(&self, folder: &Path) {
        if self.folder {
            // Only an empty folder can be removed.
            fs::remove_dir(folder).ok();
        }
    }

    /// Detaches the volume and removes the folder, if this command attached or created them. Once a format has begun,
    /// the volume stays attached so that the format can be resumed.
    fn roll_back(
        &self,
        arguments: &MountOptions,
        host: &Host,
        failure: Failure,
        has_begun: bool,
    ) -> Failure {
        self.remove_folder(&arguments.folder);
        if !self.attachment || has_begun {
            return failure;
        }
        let kept = daemon::find(&host.attachments, &arguments.volume);
        match kept.map(|folder| daemon::stop(&folder, true)) {
            None | Some(Ok(())) => failure,
            Some(Err(error)) => failure.because(format!("the volume stays attached: {error}")),
        }
    }
}

/// The folder, if it has a stale mount from a daemon that died together with its holder.
fn dead_mount(folder: &Path) -> Option<PathBuf> {
    Some(full_path(folder)).filter(|place| mount::is_dead(place))
}

pub(crate) fn full_path(folder: &Path) -> PathBuf {
    // A dead XFS mount fails even on `stat`.
    folder.canonicalize().or_else(|_| std::path::absolute(folder)).unwrap_or_else(|_| folder.into())
}

/// Removes a stale mount left by a daemon that died together with its holder.
fn clear_dead(what: &str, folder: &Path) -> Result<(), Failure> {
    let Some(place) = dead_mount(folder) else { return Ok(()) };
    match mount::unmount(&place) {
        Ok(_) | Err(MountFailure::LastWrites { .. }) => {
            ashlar_admin::internal::warn(&format!(
                "{} had lost its attach daemon and was remounted; unsynced writes are lost",
                place.display()
            ));
            Ok(())
        }
        Err(error) => Err(name_users(from_mount(what, &error), &error)
            .because("its attach daemon has died, and the mount is no longer writable")
            .try_next(format!("ashlar umount --force {}, then mount it again", place.display()))),
    }
}

/// The commands that repair a damaged file system. They count as a cause, so that plugins and standbys pass them on.
fn repair(
    error: &MountFailure,
    volume: &str,
    (file, partition): (&Path, Option<u32>),
) -> Option<String> {
    let is_damage = |cause: &io::Error| {
        matches!(cause.raw_os_error().map(Errno::from_raw), Some(Errno::EUCLEAN | Errno::EBADMSG))
    };
    let (state, program, more) = match error {
        MountFailure::Mount { cause, .. } if !is_damage(cause) => return None,
        MountFailure::Mount { kind: "xfs", .. } => (
            "is",
            "xfs_repair",
            "; if the log cannot be replayed, `xfs_repair -L` discards it, and the last writes",
        ),
        MountFailure::Mount { .. } | MountFailure::Program { program: "e2fsck", .. } => {
            ("is", "e2fsck", "")
        }
        MountFailure::HasContent { what: mount::UNKNOWN_CONTENT, .. } => {
            ("(if it had one) is", "e2fsck", "; an XFS needs `xfs_repair -f` instead")
        }
        _ => return None,
    };
    let file = quoted(&file.to_string_lossy());
    let run = match partition {
        None => format!("`{program} -f {file}`"),
        Some(number) => format!("{program} on partition {number} of `losetup --show -fP {file}`"),
    };
    Some(format!(
        "its file system {state} damaged, and a repair may remove files: stop its workload, and on this host run \
         `ashlar snapshot create {volume}`, `ashlar attach {volume}`, {run} and `ashlar detach {volume}`{more}"
    ))
}

/// Adds the next step to the error of a failed mount.
fn advise(failure: Failure, error: &MountFailure, arguments: &MountOptions) -> Failure {
    let mountable = [FileSystem::Ext4, FileSystem::Xfs].map(FileSystem::name);
    let next = match error {
        MountFailure::HasContent { what, .. } if mountable.contains(what) => {
            "omit --mkfs to mount the existing file system, or add --overwrite to erase it"
                .to_owned()
        }
        MountFailure::HasContent { .. } => {
            "rerun with --overwrite, if the volume's content may be erased".to_owned()
        }
        MountFailure::Foreign(_) | MountFailure::ForeignPartition { .. } => format!(
            "`ashlar attach {}` exposes the volume as a file, for `losetup` and other tools",
            arguments.volume
        ),
        MountFailure::Mounted(source, place) if source.ends_with("fuse/volume") => format!(
            "ashlar umount {} first: a volume can be mounted only once, and only one partition at a time",
            quoted(&place.to_string_lossy())
        ),
        // Otherwise the folder itself is occupied, by a volume or another mount.
        MountFailure::Mounted(_, place) => {
            return mount::find(place).iter().fold(failure, repeat::name_occupant);
        }
        _ => return failure,
    };
    failure.try_next(next)
}

/// Adds the users of the folder or the volume's file to a mount or unmount error.
fn name_users(failure: Failure, error: &MountFailure) -> Failure {
    match error {
        MountFailure::InUse(place) | MountFailure::UsedAsFile(place) => used_by(failure, place),
        _ => failure,
    }
}

/// Adds the users of a folder or file, if any.
pub(crate) fn used_by(failure: Failure, place: &Path) -> Failure {
    match mount::users_of(place) {
        users if users.is_empty() => failure,
        users => failure.because(format!("it is used by {}", users.join(", "))),
    }
}

/// Unmounts a folder even if it is in use or the volume is stuck, and ends the attachment.
fn unmount_by_force(
    what: &str,
    folder: PathBuf,
    file: &Path,
    host: &Host,
) -> Result<UnmountedVolume, Failure> {
    if detach::folder_of(file).is_some() {
        detach::by_force(what, file, host)?;
        if mount::find(&folder).is_none() {
            return Ok(UnmountedVolume::gone(folder, false));
        }
    }
    // The daemon is gone, or has unmounted only what it sees: this command may run in another mount namespace.
    let unmounted = mount::unmount_by_force(&folder).map_err(|error| from_mount(what, &error))?;
    if mount::find(&folder).is_some() {
        return Err(Failure::new(FailureKind::Conflict, what)
            .because("it is still mounted: another mount is beneath it, or it was mounted from outside this container")
            .try_next("retry, or stop the container"));
    }
    Ok(UnmountedVolume::of(folder, unmounted))
}

/// Unmounts the folder in a child process, because a process blocked on a stuck volume cannot be killed and this
/// command must be able to exit. Gives up once the final writes have stalled for `--timeout`.
fn unmount_within(
    what: &str,
    folder: &Path,
    file: &Path,
    host: &Host,
) -> Result<UnmountedVolume, Failure> {
    let failed = |error: io::Error| Failure::new(FailureKind::Error, what).because(error);
    let mut child = Command::new(&host.program)
        .args(["umount", "--here", "--output", "json"])
        .arg(folder)
        .env(PARENT_VARIABLE, std::process::id().to_string())
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .map_err(failed)?;
    // A folder in use must not be reported as stuck.
    let within = host.timeout.max(mount::UNUSED_WITHIN * 3 / 2);
    let attachment = detach::folder_of(file);
    let ask = || daemon::report(attachment.as_deref()?).ok();
    let mut still = StallTimer::new(Instant::now());
    loop {
        if child.try_wait().map_err(failed)?.is_some() {
            return ended(what, &child.wait_with_output().map_err(failed)?);
        }
        if still.lasts(Instant::now(), ask) >= within {
            // It exits as soon as its system call returns, before the next step.
            child.kill().map_err(failed)?;
            reap(child);
            return Err(detach::stuck(what, file, host.timeout.as_secs()));
        }
        std::thread::sleep(CHECK_EVERY);
    }
}

/// The result of the process that unmounts.
fn ended(what: &str, output: &std::process::Output) -> Result<UnmountedVolume, Failure> {
    if output.status.success() {
        return serde_json::from_slice(&output.stdout)
            .map_err(|error| Failure::new(FailureKind::Error, what).because(error));
    }
    let code = output.status.code().and_then(|code| u8::try_from(code).ok()).unwrap_or(1);
    let failure = Failure::new(FailureKind::from_exit_code(code), what);
    let text = String::from_utf8_lossy(&output.stderr);
    let line = text.lines().last().unwrap_or_default();
    let told: serde_json::Value = serde_json::from_str(line).unwrap_or_default();
    let why = told.pointer("/error/why").and_then(|why| why.as_array()).cloned();
    let why = why.unwrap_or_default();
    let why = why.iter().filter_map(|why| why.as_str());
    Err(why.fold(failure, Failure::because))
}

/// A mounted file system.
#[derive(Debug, Serialize)]
#[non_exhaustive]
pub struct MountedVolume {
    /// Id or name of the volume, as it was given.
    pub volume: String,
    /// The mount point.
    pub folder: PathBuf,
    /// The loop device.
    pub device: PathBuf,
    /// `ext4` or `xfs`.
    pub file_system: &'static str,
    /// The journal was not replayed: the last writes may be missing.
    pub journal_skipped: bool,
    /// The volume was mounted there already.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub unchanged: bool,
}

impl MountedVolume {
    fn of(volume: &str, mounted: Mounted) -> Self {
        Self {
            volume: volume.to_owned(),
            journal_skipped: mounted.skips_journal(),
            unchanged: false,
            folder: mounted.dir,
            device: mounted.device,
            file_system: mounted.file_system.name(),
        }
    }
}

/// What remains after an unmount.
#[derive(Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct UnmountedVolume {
    /// The former mount point.
    pub folder: PathBuf,
    /// Where else the same volume is mounted, if it is.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub still_mounted: Vec<String>,
    /// The loop device, if a program or a mount that is not visible here still uses it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub held: Option<PathBuf>,
    /// No volume was mounted there.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unchanged: bool,
}

impl UnmountedVolume {
    fn of(folder: PathBuf, unmounted: Unmounted) -> Self {
        let Unmounted { mounts, elsewhere, held, .. } = unmounted;
        let here = mounts.iter().map(|dir| dir.display().to_string());
        let still_mounted = here.chain(elsewhere.iter().map(ToString::to_string)).collect();
        Self { folder, still_mounted, held, unchanged: false }
    }

    /// Nothing of the mount is left.
    fn gone(folder: PathBuf, unchanged: bool) -> Self {
        Self { folder, still_mounted: Vec::new(), held: None, unchanged }
    }
}
