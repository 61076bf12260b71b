//! `ashlar mount` and `ashlar umount`: a volume's file system in a folder of this host.
//!
//! `mount` attaches the volume first if it is not attached to this host. `umount` leaves it attached, because NBD
//! clients may use it; `ashlar detach` ends the attachment, and so does `umount --force`. The steps of a mount are
//! in `client/src/mount.rs`.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use std::{fs, io};

use ashlar_client::daemon::{DaemonReport, DaemonStatus};
use ashlar_client::mount::{self, FileSystem, MkfsOptions, MountFailure, Unmounted};
use ashlar_client::{daemon, holder};
use serde::{Deserialize, Serialize};

use crate::attach::{self, AttachArgs, AttachFolder};
use crate::failure::{Failure, FailureKind};
use crate::global::GlobalArgs;
use crate::render::{Renderer, Show, quoted};
use crate::{completion, detach, logging, process};

mod stall;

use stall::StallTimer;

/// Polling interval for the exit of the unmount process.
const CHECK_EVERY: Duration = Duration::from_millis(10);

/// Arguments of `ashlar mount`.
#[derive(Debug, clap::Args)]
pub(crate) struct MountArgs {
    /// Id or name of the volume.
    #[arg(add = completion::volumes())]
    volume: String,
    /// Mount point; created if it does not exist.
    folder: PathBuf,
    /// Create this file system first. Refused unless the volume is unwritten or all zeros, so omit it for later
    /// mounts. Stages the file system in a local file, which takes up to 2 GiB for a large xfs. An interrupted format
    /// can be resumed while the volume stays attached to this host and keeps its size. Resuming needs --overwrite if
    /// the volume exceeds this host's maximum file size (16 TiB on ext4).
    #[arg(long, value_enum)]
    mkfs: Option<MakeFileSystem>,
    /// With --mkfs: format the volume even if it contains data. The data is erased.
    #[arg(long, requires = "mkfs")]
    overwrite: bool,
    /// Partition to mount, if the volume holds a whole-disk image. Without this option, such a volume is rejected and
    /// its partitions are listed. Only one partition per volume can be mounted at a time.
    #[arg(long, value_name = "NUMBER", conflicts_with = "mkfs")]
    partition: Option<u32>,
    /// Mount read-only. If the volume is not attached to this host, another client may be writing to it; the journal is
    /// then not replayed, and the command reports this.
    #[arg(long)]
    read_only: bool,
    #[command(flatten)]
    place: AttachFolder,
}

/// File systems that `--mkfs` can create.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum MakeFileSystem {
    /// The default on most Linux systems.
    Ext4,
    /// Suited to large files and parallel I/O.
    Xfs,
}

/// What to unmount.
#[derive(Debug, clap::Args)]
pub(crate) struct UnmountArgs {
    /// Mount point.
    folder: PathBuf,
    /// Unmount even if the folder is busy or the volume is stuck. Pending writes fail, and the attachment is ended and
    /// fenced so that they cannot arrive later.
    #[arg(long)]
    force: bool,
    /// Unmount in this process, without a timeout.
    #[arg(long, hide = true)]
    here: bool,
}

/// Mounts a volume.
///
/// # Errors
/// Any error from the control plane or the host.
pub(crate) fn mount(
    arguments: &MountArgs,
    global: &GlobalArgs,
    output: &Renderer,
) -> Result<(), Failure> {
    process::end_on_broken_pipe();
    logging::start("warn");
    let what = || format!("mount volume {} on {}", arguments.volume, arguments.folder.display());
    // Check before attaching, so that a host that cannot mount is left unchanged.
    mount::possible().map_err(|error| Failure::new(FailureKind::Error, what()).because(error))?;
    let mut made = CreatedByMount::before(arguments, global);
    made.make_folder(&arguments.folder)
        .map_err(|error| Failure::new(FailureKind::Error, what()).because(error))?;
    let attach = AttachArgs::plain(&arguments.volume, &arguments.place, arguments.read_only);
    let report =
        attach::ensure(&attach, global).inspect_err(|_| made.remove_folder(&arguments.folder))?;
    let Some(file) = report.status.fuse_file else {
        let failure = Failure::new(FailureKind::Conflict, what())
            .because("it is attached without a FUSE file (--no-fuse), which a mount needs")
            .try_next(format!("ashlar detach {}, then mount it", arguments.volume));
        return Err(made.roll_back(arguments, global, failure, None));
    };
    clear_dead(&what(), &arguments.folder)
        .map_err(|failure| made.roll_back(arguments, global, failure, None))?;
    let make = arguments.mkfs.map(|wanted| MkfsOptions {
        file_system: match wanted {
            MakeFileSystem::Ext4 => FileSystem::Ext4,
            MakeFileSystem::Xfs => FileSystem::Xfs,
        },
        overwrite: arguments.overwrite,
    });
    let turn_within = Duration::from_secs(global.timeout);
    let (folder, read_only) = (&arguments.folder, arguments.read_only);
    let mounted = match arguments.partition {
        Some(number) => mount::mount_partition(turn_within, &file, folder, number, read_only),
        None => mount::mount_within(turn_within, &file, folder, make, read_only),
    };
    let mounted = mounted.map_err(|error| {
        let failure = name_users(from_mount(&what(), &error), &error);
        advise(made.roll_back(arguments, global, failure, Some(&error)), &error, arguments)
    })?;
    output.show(&MountedView {
        volume: arguments.volume.clone(),
        journal_skipped: mounted.skips_journal(),
        folder: mounted.dir,
        device: mounted.device,
        file_system: mounted.file_system.name(),
    })
}

/// Side effects of a mount command, rolled back if it fails.
#[derive(Debug)]
struct CreatedByMount {
    attachment: bool,
    folder: bool,
}

impl CreatedByMount {
    fn before(arguments: &MountArgs, global: &GlobalArgs) -> Self {
        let kept = daemon::find(&arguments.place.root(global), &arguments.volume);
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
    /// the volume stays attached so that the format can be resumed. `error` is the mount's error, if the mount was
    /// attempted.
    fn roll_back(
        &self,
        arguments: &MountArgs,
        global: &GlobalArgs,
        failure: Failure,
        error: Option<&MountFailure>,
    ) -> Failure {
        self.remove_folder(&arguments.folder);
        let has_begun = arguments.mkfs.is_some()
            && error.is_some_and(|error| !matches!(error, MountFailure::HasContent { .. }));
        if !self.attachment || has_begun {
            return failure;
        }
        let kept = daemon::find(&arguments.place.root(global), &arguments.volume);
        match kept.map(|folder| daemon::stop(&folder, true)) {
            None | Some(Ok(())) => failure,
            Some(Err(error)) => failure.because(format!("the volume stays attached: {error}")),
        }
    }
}

/// The folder, if it has a stale mount from a daemon that died together with its holder.
fn dead_mount(folder: &Path) -> Option<PathBuf> {
    // A dead XFS mount fails even on `stat`.
    let place = folder.canonicalize().or_else(|_| std::path::absolute(folder));
    place.ok().filter(|place| mount::is_dead(place))
}

/// Removes a stale mount left by a daemon that died together with its holder.
fn clear_dead(what: &str, folder: &Path) -> Result<(), Failure> {
    let Some(place) = dead_mount(folder) else { return Ok(()) };
    match mount::unmount(&place) {
        Ok(_) | Err(MountFailure::LastWrites { .. }) => {
            crate::failure::warn(&format!(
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

/// Adds the next step to the error of a failed mount.
fn advise(failure: Failure, error: &MountFailure, arguments: &MountArgs) -> Failure {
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
        // Otherwise the folder itself is occupied, by a device or another mount.
        MountFailure::Mounted(source, place) if source.ends_with("fuse/volume") => format!(
            "ashlar umount {} first: a volume can be mounted only once, and only one partition at a time",
            quoted(&place.to_string_lossy())
        ),
        _ => return failure,
    };
    failure.try_next(next)
}

/// Adds the next step for a path that is not a volume's mount point: it may be a volume name.
fn advise_folder(failure: Failure, given: &Path, attached: &[DaemonReport]) -> Failure {
    let is_meant =
        |one: &&DaemonStatus| given == Path::new(&one.name) || given == Path::new(&one.volume);
    match attached
        .iter()
        .map(|report| &report.status)
        .filter(is_meant)
        .find_map(|one| one.mounts.first())
    {
        Some(place) => {
            failure.try_next(format!("ashlar umount {}", quoted(&place.to_string_lossy())))
        }
        None => failure
            .try_next("specify the mount point; `ashlar status` lists this host's mount points"),
    }
}

/// Unmounts a folder.
///
/// # Errors
/// Nothing of ours is mounted there, or it is in use.
pub(crate) fn unmount(
    arguments: &UnmountArgs,
    global: &GlobalArgs,
    output: &Renderer,
) -> Result<(), Failure> {
    process::end_on_broken_pipe();
    logging::start("warn");
    let what = || format!("unmount {}", arguments.folder.display());
    let advised = |failure| advise_folder(failure, &arguments.folder, &attach::here(global).0);
    let folder = arguments
        .folder
        .canonicalize()
        .map_err(|error| advised(Failure::new(FailureKind::NotFound, what()).because(error)))?;
    let mounted = mount::find(&folder).ok_or(MountFailure::NotMounted(folder.clone()));
    let mounted = mounted.map_err(|error| advised(from_mount(&what(), &error)))?;
    if arguments.here {
        process::die_with_parent();
        let unmounted = mount::unmount(&folder)
            .map_err(|error| name_users(from_mount(&what(), &error), &error))?;
        return output.show(&UnmountedView::of(folder, unmounted));
    }
    if arguments.force {
        return output.show(&unmount_by_force(&what(), folder, &mounted.file, global)?);
    }
    // Without a daemon the final writes would block, so restart it.
    if let Some(attachment) = detach::folder_of(&mounted.file)
        && let Ok(Some(holder)) = holder::status(&attachment)
        && !holder.is_served
    {
        attach::follow(&attachment)?;
    }
    output.show(&unmount_within(&what(), &folder, &mounted.file, global)?)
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
    global: &GlobalArgs,
) -> Result<UnmountedView, Failure> {
    if detach::folder_of(file).is_some() {
        detach::by_force(what, file, global)?;
        if mount::find(&folder).is_none() {
            return Ok(UnmountedView { folder, still_mounted: Vec::new(), held: None });
        }
    }
    // The daemon is gone, or has unmounted only what it sees: this command may run in another mount namespace.
    let unmounted = mount::unmount_by_force(&folder).map_err(|error| from_mount(what, &error))?;
    if mount::find(&folder).is_some() {
        return Err(Failure::new(FailureKind::Conflict, what)
            .because("it is still mounted: another mount is beneath it, or it was mounted from outside this container")
            .try_next("retry, or stop the container"));
    }
    Ok(UnmountedView::of(folder, unmounted))
}

/// Unmounts the folder in a child process, because a process blocked on a stuck volume cannot be killed and this
/// command must be able to exit. Gives up once the final writes have stalled for `--timeout`.
fn unmount_within(
    what: &str,
    folder: &Path,
    file: &Path,
    global: &GlobalArgs,
) -> Result<UnmountedView, Failure> {
    let failed = |error: io::Error| Failure::new(FailureKind::Error, what).because(error);
    let mut child = Command::new(std::env::current_exe().map_err(failed)?)
        .args(["umount", "--here", "--output", "json"])
        .arg(folder)
        .env(process::PARENT_VARIABLE, std::process::id().to_string())
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .map_err(failed)?;
    // A folder in use must not be reported as stuck.
    let within = Duration::from_secs(global.timeout).max(mount::UNUSED_WITHIN * 3 / 2);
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
            return Err(detach::stuck(what, file, global.timeout));
        }
        std::thread::sleep(CHECK_EVERY);
    }
}

/// The result of the process that unmounts.
fn ended(what: &str, output: &std::process::Output) -> Result<UnmountedView, Failure> {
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

/// Kind and exit code for an error of a mount or unmount.
fn from_mount(what: &str, error: &MountFailure) -> Failure {
    let kind = match error {
        MountFailure::NotMounted(_) => FailureKind::NotFound,
        MountFailure::NoTurn(_) => FailureKind::Timeout,
        MountFailure::HasContent { .. }
        | MountFailure::NotShared { .. }
        | MountFailure::MountedElsewhere(_)
        | MountFailure::UsedByNbd { .. }
        | MountFailure::UsedAsFile(_)
        | MountFailure::ReadOnlyFormat(_)
        | MountFailure::Empty
        | MountFailure::Foreign(_)
        | MountFailure::ForeignPartition { .. }
        | MountFailure::Partitions(_)
        | MountFailure::NoPartition { .. }
        | MountFailure::Mounted(..)
        | MountFailure::InUse(_) => FailureKind::Conflict,
        MountFailure::NotRoot
        | MountFailure::File { .. }
        | MountFailure::NotSeen(_)
        | MountFailure::UsersNotSeen(_)
        | MountFailure::NoLoop(_)
        | MountFailure::NoDirectIo(_)
        | MountFailure::Detach { .. }
        | MountFailure::WriteOut { .. }
        | MountFailure::Sync { .. }
        | MountFailure::LastWrites { .. }
        | MountFailure::Wiped { .. }
        | MountFailure::NoSpace { .. }
        | MountFailure::NoProgram { .. }
        | MountFailure::Program { .. }
        | MountFailure::Mount { .. }
        | MountFailure::Unmount { .. }
        | MountFailure::Folder { .. } => FailureKind::Error,
    };
    Failure::new(kind, what.to_owned()).because(error)
}

#[derive(Debug, Serialize)]
struct MountedView {
    volume: String,
    folder: PathBuf,
    device: PathBuf,
    file_system: &'static str,
    /// The journal was not replayed: the last writes may be missing.
    journal_skipped: bool,
}

impl Show for MountedView {
    fn table(&self) -> String {
        let mut text = format!(
            "{} is mounted on {} ({}, {})",
            self.volume,
            self.folder.display(),
            self.file_system,
            self.device.display()
        );
        if self.journal_skipped {
            text.push_str(
                "\nthe journal was not replayed, so the last writes may be missing; mount it without --read-only to \
                 replay it",
            );
        }
        text
    }
}

#[derive(Debug, Serialize, Deserialize)]
struct UnmountedView {
    folder: PathBuf,
    /// Where else the same volume is mounted, if it is.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    still_mounted: Vec<String>,
    /// The loop device, if a program or a mount that is not visible here still uses it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    held: Option<PathBuf>,
}

impl UnmountedView {
    fn of(folder: PathBuf, unmounted: Unmounted) -> Self {
        let Unmounted { mounts, elsewhere, held, .. } = unmounted;
        let here = mounts.iter().map(|dir| dir.display().to_string());
        let still_mounted = here.chain(elsewhere.iter().map(ToString::to_string)).collect();
        Self { folder, still_mounted, held }
    }
}

impl Show for UnmountedView {
    fn table(&self) -> String {
        let mut text = format!("unmounted {}", self.folder.display());
        for place in &self.still_mounted {
            text.push_str(&format!("\nthe volume is still mounted on {place}"));
        }
        if let Some(device) = &self.held {
            text.push_str(&format!(
                "\n{} is still in use by a program or a mount in another container; it is freed when no longer in use",
                device.display()
            ));
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_unmounts_a_volume_by_its_name_is_told_its_folder() {
        let mounts = vec![PathBuf::from("/srv/my photos")];
        let status = DaemonStatus { name: "photos".to_owned(), mounts, ..Default::default() };
        let attached = [DaemonReport { status, ..Default::default() }];
        let said = |given: &str| {
            let failure = Failure::new(FailureKind::NotFound, "unmount");
            advise_folder(failure, Path::new(given), &attached).to_string()
        };
        assert!(said("photos").ends_with("try: ashlar umount '/srv/my photos'"));
        assert!(said("other").contains("`ashlar status`"));
    }
}
