//! `ashlar mount` and `ashlar umount` (`host/src/mount.rs`). Both succeed if there is nothing to do.

use std::path::{Path, PathBuf};

use ashlar_admin::{Failure, FailureKind};
use ashlar_cli_base::erasure::ErasurePlan;
use ashlar_cli_base::global::GlobalArgs;
use ashlar_cli_base::render::{Renderer, Show, quoted};
use ashlar_cli_base::settings::Settings;
use ashlar_cli_base::{completion, connect, logging};
use ashlar_client::daemon::{DaemonReport, DaemonStatus};
use ashlar_client::mount::{self, FileSystem, MkfsOptions, MountFailure};
use ashlar_client::snapshot_reader::names_snapshot;
use ashlar_env::mounts;
use ashlar_host::{BootMount, Host, MountOptions, MountedVolume, UnmountedVolume, process};
use ashlar_host_base::failures::from_mount;
use serde::Serialize;

use crate::commands::attach::{self, AttachFolder};

/// Arguments of `ashlar mount`.
#[derive(Debug, clap::Args)]
pub(crate) struct MountArgs {
    /// Id or name of the volume, or a local snapshot as VOLUME@NAME, which is mounted read-only.
    #[arg(add = completion::volumes())]
    volume: String,
    /// Mount point; created if it does not exist.
    folder: PathBuf,
    /// Create this file system first. Refused unless the volume is unwritten or all zeros, so omit it for later
    /// mounts; while that file system is mounted on the folder, the command changes nothing. Stages the file system in a local file, which takes up to 2 GiB for a large xfs. An interrupted format
    /// can be resumed while the volume stays attached to this host and keeps its size. Resuming needs --overwrite if
    /// the volume exceeds this host's maximum file size (16 TiB on ext4).
    #[arg(long, value_enum)]
    mkfs: Option<MakeFileSystem>,
    /// With --mkfs: format the volume even if it contains data. The data is erased.
    #[arg(long, requires = "mkfs")]
    overwrite: bool,
    /// With --overwrite: say which volume would be erased, but attach, format and mount nothing.
    #[arg(long, requires = "overwrite")]
    dry_run: bool,
    /// Partition to mount, if the volume holds a whole-disk image. Without this option, such a volume is rejected and
    /// its partitions are listed. Only one partition per volume can be mounted at a time.
    #[arg(long, value_name = "NUMBER", conflicts_with = "mkfs")]
    partition: Option<u32>,
    /// Mount read-only. If the volume is not attached to this host, another client may be writing to it; the journal is
    /// then not replayed, and the command reports this.
    #[arg(long)]
    read_only: bool,
    /// Refuse the volume unless it is encrypted. A host does so by itself for a name that it has seen encrypted.
    #[arg(long, env = "ASHLAR_ENCRYPTED", value_parser = clap::builder::FalseyValueParser::new())]
    encrypted: bool,
    /// What moves to this host, as for `attach`. A volume that is attached already keeps its own.
    #[arg(long, env = "ASHLAR_LOCALITY", value_name = "WHAT")]
    locality: Option<ashlar_client::Locality>,
    /// Mount options as in fstab, for example nosuid,discard. `noatime` is the default.
    #[arg(long, value_name = "OPTION[,...]")]
    options: Vec<String>,
    /// Also mount it at each boot, by a line in /etc/fstab. The boot does not wait for the volume; a service that has
    /// RequiresMountsFor=FOLDER does.
    #[arg(long, conflicts_with_all = ["partition", "dry_run"])]
    at_boot: bool,
    #[command(flatten)]
    place: AttachFolder,
}

/// File systems that `--mkfs` can create.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum MakeFileSystem {
    /// The default on most Linux systems.
    Ext4,
    /// Suited to large files and parallel I/O.
    Xfs,
}

impl From<MakeFileSystem> for FileSystem {
    fn from(wanted: MakeFileSystem) -> Self {
        match wanted {
            MakeFileSystem::Ext4 => Self::Ext4,
            MakeFileSystem::Xfs => Self::Xfs,
        }
    }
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
    /// Also take it out of /etc/fstab, so that it is no longer mounted at boot.
    #[arg(long)]
    not_at_boot: bool,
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
    let make = arguments
        .mkfs
        .map(|wanted| MkfsOptions { file_system: wanted.into(), overwrite: arguments.overwrite });
    if names_snapshot(&arguments.volume) && make.is_some() {
        return Err(Failure::new(FailureKind::Usage, format!("format {}", arguments.volume))
            .because("a snapshot can only be read"));
    }
    if arguments.dry_run {
        return output.show(&ErasurePlan::of(
            &connect::find(global)?,
            std::slice::from_ref(&arguments.volume),
        )?);
    }
    let volume = attach::attachable_name(&arguments.volume, &arguments.place, global, output)?;
    let mut options = MountOptions::new(volume, &arguments.folder);
    options.read_only |= arguments.read_only;
    options.encrypted = arguments.encrypted;
    let locality = arguments.locality.map(|locality| format!("locality={locality}"));
    let options = options.options(&[locality.as_slice(), &arguments.options].concat().join(","));
    let boot = arguments
        .at_boot
        .then(|| check_boot_settings(arguments, global).and_then(|()| BootMount::plan(&options)))
        .transpose()?;
    let mut mounted =
        arguments.place.host(global).mount_exactly(&options, arguments.partition, make)?;
    let was_mounted = mounted.unchanged;
    mounted.unchanged &= boot.map(|boot| boot.record()).transpose()? != Some(true);
    output.show(&MountView { at_boot: BootMount::exists_at(&mounted.folder), was_mounted, mounted })
}

/// At boot there is only this host's configuration, and a snapshot may be gone by then.
fn check_boot_settings(arguments: &MountArgs, global: &GlobalArgs) -> Result<(), Failure> {
    let refusal = |why: &str| {
        Failure::new(FailureKind::Usage, format!("mount {} at boot", arguments.volume)).because(why)
    };
    if names_snapshot(&arguments.volume) {
        return Err(refusal("only volumes are mounted at boot, and this is a snapshot"));
    }
    let is_of_host = global.endpoint.is_none()
        && global.secrets.are_defaults()
        && arguments.place.root(global) == Path::new(Host::ATTACHMENTS)
        && std::env::var_os("ASHLAR_ZONE").is_none()
        && Settings::place().is_some_and(|file| file == Path::new("/etc/ashlar/config.toml"));
    if is_of_host {
        return Ok(());
    }
    Err(refusal("at boot only /etc/ashlar/config.toml counts, and this command has its zone, certificate, key or state folder from elsewhere")
        .try_next("put them into that file, and run this as root without such options, ASHLAR_ variables or a `dev` cluster"))
}

#[derive(Debug, Serialize)]
struct MountView {
    #[serde(flatten)]
    mounted: MountedVolume,
    /// `/etc/fstab` has a line for it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    at_boot: bool,
    #[serde(skip)]
    was_mounted: bool,
}

#[derive(Debug, Serialize)]
struct UnmountView {
    #[serde(flatten)]
    unmounted: UnmountedVolume,
    #[serde(skip)]
    is_forgotten: bool,
    /// `/etc/fstab` still has a line for it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    at_boot: bool,
    #[serde(skip)]
    was_mounted: bool,
}

/// The mount point of the volume whose name was given in place of a folder.
fn mount_of_named<'a>(given: &Path, attached: &'a [DaemonReport]) -> Option<&'a PathBuf> {
    let is_meant =
        |one: &&DaemonStatus| given == Path::new(&one.name) || given == Path::new(&one.volume);
    attached.iter().map(|report| &report.status).filter(is_meant).find_map(|one| one.mounts.first())
}

/// Whether a folder looks as an unmount has left it. A script must not take anything else for unmounted: the folder may
/// be a mistake for a mount point above or below it.
fn is_vacant(folder: &Path) -> bool {
    let is_related = |dir: &Path| folder.starts_with(dir) || dir.starts_with(folder);
    let mut all = mounts::of_process("/proc/self").into_iter().map(|mount| mount.dir);
    folder.is_dir()
        && !all.any(|dir| dir == folder || (is_related(&dir) && mount::find(&dir).is_some()))
}

/// Adds the next step for a path that is not a volume's mount point: it may be a volume name.
fn advise_folder(failure: Failure, given: &Path, attached: &[DaemonReport]) -> Failure {
    match mount_of_named(given, attached) {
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
/// The folder does not exist, has another kind of mount, or is in use.
pub(crate) fn unmount(
    arguments: &UnmountArgs,
    global: &GlobalArgs,
    output: &Renderer,
) -> Result<(), Failure> {
    process::end_on_broken_pipe();
    logging::start("warn");
    let what = || format!("unmount {}", arguments.folder.display());
    let advised = |failure| advise_folder(failure, &arguments.folder, &attach::here(global).0);
    // First, so that a folder that is busy or gone can be taken out too.
    let is_forgotten = arguments.not_at_boot && BootMount::forget(&arguments.folder)?;
    let show = |mut unmounted: UnmountedVolume| {
        let was_mounted = !unmounted.unchanged;
        unmounted.unchanged &= !is_forgotten;
        output.show(&UnmountView {
            at_boot: BootMount::exists_at(&unmounted.folder),
            was_mounted,
            is_forgotten,
            unmounted,
        })
    };
    if is_forgotten && mount::find(&mounts::resolved(&arguments.folder)).is_none() {
        return show(connect::host(global, None).unmount(&arguments.folder, false)?);
    }
    let folder = arguments
        .folder
        .canonicalize()
        .map_err(|error| advised(Failure::new(FailureKind::NotFound, what()).because(error)))?;
    let is_done = || {
        is_vacant(&folder) && mount_of_named(&arguments.folder, &attach::here(global).0).is_none()
    };
    // `--force` promises to fence the volume, which cannot be found without its mount.
    if mount::find(&folder).is_none() && (arguments.here || arguments.force || !is_done()) {
        return Err(advised(from_mount(&what(), &MountFailure::NotMounted(folder))));
    }
    if arguments.here {
        process::die_with_parent();
        return show(Host::unmount_in_process(&what(), folder)?);
    }
    show(connect::host(global, None).unmount(&arguments.folder, arguments.force)?)
}

impl Show for MountView {
    fn table(&self) -> String {
        let mut text = format!(
            "{} is {}mounted on {} ({}, {})",
            self.mounted.volume,
            if self.was_mounted { "already " } else { "" },
            self.mounted.folder.display(),
            self.mounted.file_system,
            self.mounted.device.display()
        );
        if self.at_boot {
            text.push_str(", and is mounted there at each boot");
        }
        if self.mounted.journal_skipped && names_snapshot(&self.mounted.volume) {
            text.push_str(&format!(
                "\nthe journal was not replayed, so even files that were synced may be missing; to see them all, mount the volume \
                 that `ashlar volume clone --linked {} NEW_VOLUME` makes",
                self.mounted.volume
            ));
        } else if self.mounted.journal_skipped {
            text.push_str(
                "\nthe journal was not replayed, so the last writes may be missing; mount it without --read-only to \
                 replay it",
            );
        }
        text
    }
}

impl Show for UnmountView {
    fn table(&self) -> String {
        let done = if self.was_mounted { "unmounted" } else { "nothing is mounted on" };
        let mut text = format!("{done} {}", self.unmounted.folder.display());
        if self.at_boot {
            let place = quoted(&self.unmounted.folder.to_string_lossy());
            text.push_str(&format!("\nsystemd may stop the services that require it\nit is mounted again at the next boot, or when a service that requires it starts; `ashlar umount --not-at-boot {place}` ends that"));
        }
        if self.is_forgotten {
            text.push_str("\nit is no longer mounted at boot");
        }
        for place in &self.unmounted.still_mounted {
            text.push_str(&format!("\nthe volume is still mounted on {place}"));
        }
        if let Some(device) = &self.unmounted.held {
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
