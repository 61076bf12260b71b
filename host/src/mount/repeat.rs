//! A mount that exists already: the request succeeds if that mount is what it asks for, and names it otherwise.

use std::io::ErrorKind;
use std::path::Path;
use std::time::Instant;

use ashlar_admin::internal::quoted;
use ashlar_admin::{Failure, FailureKind};
use ashlar_client::daemon::{self, DaemonError};
use ashlar_client::mount::{self, MkfsOptions, Mounted};
use ashlar_env::mounts::{self, MountEntry};
use ashlar_proto::reason::Reason;
use nix::mount::MsFlags;
use nix::sys::statvfs::{FsFlags, statvfs};

use super::{MountOptions, MountedVolume, full_path, mount_anew};
use crate::{Host, attach, detach};

/// The options that protect the host. A mount without one of them must not pass for a mount with it.
const PROTECTIONS: [(&str, MsFlags, FsFlags); 3] = [
    ("nosuid", MsFlags::MS_NOSUID, FsFlags::ST_NOSUID),
    ("nodev", MsFlags::MS_NODEV, FsFlags::ST_NODEV),
    ("noexec", MsFlags::MS_NOEXEC, FsFlags::ST_NOEXEC),
];

/// The mount that `options` ask for, if it exists and its volume is served.
fn already_mounted(
    options: &MountOptions,
    host: &Host,
    partition: Option<u32>,
) -> Option<MountedVolume> {
    let mounted = mount::find(&full_path(&options.folder))?;
    let attachment = daemon::find(&host.attachments, &options.volume)?;
    let status = daemon::status(&attachment).ok()?;
    let is_same = status.fuse_file?.canonicalize().ok()? == mounted.file
        && options.format_if_blank.is_none_or(|wanted| wanted == mounted.file_system)
        && (!options.encrypted || daemon::encrypted::is_encrypting(&attachment))
        && mounts::at(&mounted.dir)?.has_option("ro") == options.read_only
        && mounted.is_of_partition(partition);
    let is_current = || matches!(host.outdated_snapshot(&options.volume), Ok(None));
    (is_same && status.fenced.is_none() && is_current())
        .then(|| MountedVolume { unchanged: true, ..MountedVolume::of(&options.volume, mounted) })
}

/// The names of the protective options, such as `nosuid`, that the mount at a folder has.
fn protections_at(folder: &Path) -> impl Iterator<Item = &'static str> {
    let flags = statvfs(folder).map_or(FsFlags::empty(), |found| found.flags());
    PROTECTIONS.into_iter().filter(move |(.., flag)| flags.contains(*flag)).map(|(name, ..)| name)
}

/// Mounts a volume or one of its partitions, unless the volume is mounted there in the same way.
pub(super) fn mount_unless_mounted(
    options: &MountOptions,
    host: &Host,
    partition: Option<u32>,
    make: Option<MkfsOptions>,
) -> Result<MountedVolume, Failure> {
    let is_as_asked = |found: &MountedVolume| {
        let asked = mount::flags_of(&options.options);
        let mut asked = PROTECTIONS.iter().filter(|(_, flag, _)| asked.contains(*flag));
        asked.all(|(name, ..)| protections_at(&found.folder).any(|has| has == *name))
            && mounts::at(&found.folder).is_some_and(|mount| mount.root == Path::new("/"))
    };
    mount_unless(options, host, partition, make, is_as_asked)
}

/// Mounts a volume, unless it is mounted there and `is_as_asked` accepts that mount.
pub(super) fn mount_unless(
    options: &MountOptions,
    host: &Host,
    partition: Option<u32>,
    make: Option<MkfsOptions>,
    is_as_asked: impl Fn(&MountedVolume) -> bool,
) -> Result<MountedVolume, Failure> {
    check_daemon_answers(options, host)?;
    check_is_usable(options, host)?;
    let wanted =
        MountOptions { format_if_blank: make.map(|make| make.file_system), ..options.clone() };
    let may_exist = make.is_none_or(|make| !make.overwrite);
    let found =
        || may_exist.then(|| already_mounted(&wanted, host, partition))?.filter(&is_as_asked);
    // An overlapping retry may have mounted it meanwhile.
    let anew = || mount_anew(options, host, partition, make);
    found().map_or_else(anew, Ok).or_else(|failure| found().ok_or(failure))
}

/// Refuses if the volume's daemon has not answered within the host's timeout, as when it is suspended. Every access to
/// the volume's file would then block this process without a limit.
fn check_daemon_answers(options: &MountOptions, host: &Host) -> Result<(), Failure> {
    let Some(attachment) = daemon::find(&host.attachments, &options.volume) else { return Ok(()) };
    let is_silent = || {
        matches!(daemon::status(&attachment), Err(DaemonError::Ask { cause, .. })
            if matches!(cause.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut))
    };
    let began = Instant::now();
    while is_silent() {
        if began.elapsed() >= host.timeout {
            let what = format!("mount volume {} on {}", options.volume, options.folder.display());
            return Err(Failure::new(FailureKind::Timeout, what)
                .because("its attach daemon exists, but does not answer")
                .try_next("look for a stopped process in `ps -C ashlar -o pid,stat,args`, and run `kill -CONT` for it"));
        }
    }
    Ok(())
}

/// Refuses if the volume is mounted on the folder, but that mount fails its requests.
fn check_is_usable(options: &MountOptions, host: &Host) -> Result<(), Failure> {
    let folder = full_path(&options.folder);
    let status = mount::find(&folder).and_then(|mounted| {
        let status = daemon::status(&daemon::find(&host.attachments, &options.volume)?).ok()?;
        (status.fuse_file.as_ref()?.canonicalize().ok()? == mounted.file).then_some(status)
    });
    let Some(status) = status else { return Ok(()) };
    let place = quoted(&folder.to_string_lossy());
    let what = format!("mount volume {} on {place}", options.volume);
    let failure = || {
        Failure::new(FailureKind::Conflict, &what)
            .try_next(format!("ashlar umount --force {place}, then repeat this command"))
    };
    host.check_is_current(&what, &status, |why| {
        failure()
            .with_reason(Reason::Fenced.text())
            .because(format!("it is mounted there, but fenced: {why}"))
    })?;
    // After a shutdown, ext4 shows that as an option, and XFS fails even `stat`.
    let has_failed =
        |mount: MountEntry| ["shutdown", "emergency_ro"].iter().any(|it| mount.has_option(it));
    if mounts::at(&folder).is_some_and(has_failed) || folder.metadata().is_err() {
        return Err(failure()
            .because("it is mounted there, but its file system has shut down after an error"));
    }
    Ok(())
}

/// Says which volume occupies the folder, and how. The kernel knows only its device.
pub(super) fn name_occupant(
    failure: Failure,
    Mounted { dir, file, file_system, .. }: &Mounted,
) -> Failure {
    let Some(attachment) = detach::folder_of(file) else { return failure };
    let is_read_only = mounts::at(dir).is_some_and(|mount| mount.has_option("ro"));
    let how = [file_system.name(), if is_read_only { "ro" } else { "rw" }];
    let how = Vec::from_iter(how.into_iter().chain(protections_at(dir))).join(", ");
    let place = quoted(&dir.to_string_lossy());
    let volume = attach::volume_of(&attachment);
    failure
        .only_because(format!("volume {volume} is already mounted on {place} ({how})"))
        .try_next(format!("ashlar umount {place}, then repeat this command"))
}
