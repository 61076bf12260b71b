//! Attaches a volume to this host.
//!
//! Each attachment has a daemon (`client/src/daemon.rs`) and a folder. This file finds the folder and starts the
//! daemon in the background. All folders are below one folder of the host, where `mount` and `detach` find an
//! attachment by the volume's id or name.

use std::ffi::OsString;
use std::fs::{self, OpenOptions};
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use ashlar_admin::{Failure, FailureKind};
use ashlar_client::WaitPolicy;
use ashlar_client::daemon::{self, DaemonConfig, DaemonError, DaemonReport};
use ashlar_client::encryption::{
    KEY_COMMAND_VARIABLE, KEY_FILE_VARIABLE, KeySource, key_source, not_encrypted,
};
use ashlar_client::holder::{self, HolderCommand};
use ashlar_client::snapshot_reader::names_snapshot;
use ashlar_env::task::PARENT_VARIABLE;
use ashlar_host_base::daemon_log::{LOG, rotate_if_large};
use ashlar_host_base::daemons;
use ashlar_host_base::identity::{located_name, operator};
use ashlar_proto::connector::{TLS_DIR_VARIABLE, TLS_LATER_VARIABLE, credentials};
use ashlar_proto::v1;

use crate::connect;
use crate::{Host, reap};

pub(crate) mod outdated;
pub(crate) mod scope;
pub(crate) mod snapshot;

/// Timeout for a background daemon to start serving; the attach call itself waits for nodes.
const SERVES_WITHIN: Duration = Duration::from_secs(45);

/// Status polling interval during that wait.
const CHECK_EVERY: Duration = Duration::from_millis(20);

/// How to attach a volume. The fields are the options of `ashlar attach`.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct AttachOptions {
    volume: String,
    /// Path of the NBD socket, if not in the attachment's folder.
    pub nbd: Option<PathBuf>,
    /// `USER` or `USER:GROUP` who may use that socket, and that of vhost-user.
    pub nbd_owner: Option<String>,
    /// Also serve NBD on this address, which must be a private one unless TLS is required.
    pub nbd_listen: Option<SocketAddr>,
    /// Allow a public address for that.
    pub insecure: bool,
    /// Do not export the FUSE file, which a mount needs.
    pub no_fuse: bool,
    /// Only read, even if another client has the volume attached.
    pub read_only: bool,
    /// Take over the volume and fence its current client.
    pub force: bool,
    /// Assert that the old client will never write again.
    pub old_client_fenced: bool,
    /// Fail blocked requests after this many milliseconds, or never for 0. `None`: the volume's policy.
    pub error_after: Option<u64>,
    /// Its name in the volume's status. `None`: that of this host.
    pub client_name: Option<String>,
    /// Also serve vhost-user-blk on this socket.
    pub vhost_user: Option<PathBuf>,
    /// For the target of a live migration: read beside the current client, and fence it at the first write.
    pub standby: bool,
    /// Refuse a volume that is not encrypted.
    pub encrypted: bool,
    /// What moves to this host, if it has a node. `None`: as `ASHLAR_LOCALITY` says, or else primaries.
    pub locality: Option<ashlar_client::Locality>,
    /// The certificates that may use `nbd_listen`: names, or their starts up to a slash. Empty: all whose role may.
    pub nbd_allow: Vec<String>,
}

impl AttachOptions {
    /// The defaults for the volume with this id or name, or for the local snapshot `VOLUME@NAME`, which is read-only.
    pub fn new(volume: impl Into<String>) -> Self {
        let volume = volume.into();
        Self { read_only: names_snapshot(&volume), volume, ..Self::default() }
    }

    /// Command line of an unattended daemon with these arguments; independent of the working folder. With `resume`, it
    /// never takes the volume from another client.
    fn of_daemon(&self, host: &Host, resume: bool) -> Result<Vec<String>, Failure> {
        let absolute = |path: &Path| {
            let absolute = std::path::absolute(path).map(|path| path.display().to_string());
            absolute.map_err(|error| {
                Failure::new(FailureKind::Error, format!("find {}", path.display())).because(error)
            })
        };
        let mut arguments = vec!["attach".to_owned()];
        let mut option = |name: &str, value: Option<String>| {
            arguments.extend(value.into_iter().flat_map(|value| [name.to_owned(), value]));
        };
        option("--endpoint", Some(host.zone()?.endpoints().join(",")));
        option("--state", Some(absolute(&host.attachments)?));
        option("--nbd", self.nbd.as_deref().map(absolute).transpose()?);
        option("--vhost-user", self.vhost_user.as_deref().map(absolute).transpose()?);
        option("--client-name", self.client_name.clone());
        option("--locality", self.locality.map(|locality| locality.to_string()));
        option("--nbd-owner", self.nbd_owner.clone());
        option("--nbd-listen", self.nbd_listen.map(|address| address.to_string()));
        self.nbd_allow.iter().for_each(|name| option("--nbd-allow", Some(name.clone())));
        let within = |millis| if millis == 0 { "never".to_owned() } else { format!("{millis}ms") };
        option("--error-after", self.error_after.map(within));
        let flags = [
            (true, "--foreground"),
            (true, "--unattended"),
            (resume, "--resume"),
            (self.insecure, "--insecure"),
            (self.encrypted, "--encrypted"),
            (self.no_fuse, "--no-fuse"),
            (self.read_only, "--read-only"),
            (self.standby && !resume, "--standby"),
            (self.force && !resume, "--force"),
            (self.old_client_fenced && !resume, "--old-client-fenced"),
        ];
        arguments.extend(flags.iter().filter(|(set, _)| *set).map(|(_, flag)| (*flag).to_owned()));
        // A name may begin with a dash.
        arguments.extend(["--".to_owned(), self.volume.clone()]);
        Ok(arguments)
    }
}

/// The attachment that [`Host::find_or_attach`] has found or made.
#[derive(Debug)]
#[non_exhaustive]
pub struct FoundAttachment {
    /// The status of its daemon.
    pub report: DaemonReport,
    /// This call has started the daemon. A daemon that was running already keeps its own options.
    pub is_new: bool,
}

/// Stands for the slash after a zone.
const ZONE_MARK: char = '@';

/// Stands for the `@` before the name of a snapshot.
const SNAPSHOT_MARK: char = '~';

/// Prefix for volume names that would make the folder hidden or escape its parent. Not valid in a volume name.
const DOT_MARK: &str = "+";

/// Name of a volume's attachment folder. Defined for every valid volume name.
fn folder_name(volume: &str) -> Option<String> {
    let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    let mark = if volume.starts_with('.') { DOT_MARK } else { "" };
    let is_name = |name: &str| !name.is_empty() && name.chars().all(plain);
    match volume.split_once('@') {
        Some((volume, label)) => (is_name(volume) && is_name(label))
            .then(|| format!("{mark}{volume}{SNAPSHOT_MARK}{label}")),
        None => is_name(volume).then(|| format!("{mark}{volume}")),
    }
}

/// The volume id or name, as the user gave it, that an attachment folder belongs to.
pub(crate) fn volume_of(folder: &Path) -> String {
    let name = folder.file_name().unwrap_or_default().to_string_lossy();
    name.replace(DOT_MARK, "").replace(ZONE_MARK, "/").replace(SNAPSHOT_MARK, "@")
}

impl Host {
    /// Attaches a volume, and returns once its daemon serves. One that is attached here already keeps its options.
    ///
    /// # Errors
    /// Any error from the control plane or the host. A conflict if the attachment here is fenced, or differs in
    /// `read_only`.
    pub fn attach(&self, options: &AttachOptions) -> Result<DaemonReport, Failure> {
        let report = self.find_or_attach(options)?.report;
        let why = match &report.status {
            status if status.fenced.is_some() => "its attachment on this host is fenced",
            status if status.read_only == options.read_only => return Ok(report),
            _ if options.read_only => "it is attached to this host for writing",
            _ => "it is attached to this host read-only",
        };
        Err(Failure::new(FailureKind::Conflict, format!("attach volume {}", options.volume))
            .because(why))
    }

    /// Returns the volume's attachment on this host, and attaches the volume if there is none. Unlike [`Self::attach`],
    /// it also returns an attachment that is fenced, or whose options differ from `options`.
    ///
    /// # Errors
    /// Any error from the control plane or the host.
    pub fn find_or_attach(&self, options: &AttachOptions) -> Result<FoundAttachment, Failure> {
        self.end_outdated_snapshots(&options.volume)?;
        let found = find_or_start(options, self)?;
        let folder = self.attachment_folder(&options.volume)?;
        if let Some((problem, remedy)) = daemons::dead_mount(&folder, &options.volume) {
            ashlar_admin::internal::warn(&format!(
                "{} is attached, but {problem}; {remedy}",
                options.volume
            ));
        }
        Ok(found)
    }

    /// The folder of the volume's attachment; it need not exist yet.
    ///
    /// # Errors
    /// If no volume can have this id or name.
    pub fn attachment_folder(&self, volume: &str) -> Result<PathBuf, Failure> {
        let root = &self.attachments;
        if let Some(folder) = daemon::find(root, volume) {
            return Ok(folder);
        }
        let (zone, name) = volume.split_once('/').unwrap_or(("", volume));
        let is_zone = name == volume || zone.parse::<ashlar_types::ZoneId>().is_ok();
        let name = folder_name(name).filter(|_| is_zone).ok_or_else(|| {
            Failure::new(FailureKind::Usage, format!("attach volume {volume}"))
                .because("not a valid volume id or name")
        })?;
        // A volume of that name in another zone may be attached here.
        let is_taken = !zone.is_empty()
            && daemon::list(root).iter().any(|(folder, ..)| *folder == root.join(&name));
        Ok(root.join(if is_taken { format!("{zone}{ZONE_MARK}{name}") } else { name }))
    }

    /// The configuration for a program that runs the volume's attach daemon itself. An `unattended` daemon is restarted
    /// by the holder that keeps the volume's file alive.
    ///
    /// # Errors
    /// If the volume's name is not valid, or no control plane is known.
    pub fn daemon_config(
        &self,
        options: &AttachOptions,
        unattended: bool,
    ) -> Result<DaemonConfig, Failure> {
        let folder = self.attachment_folder(&options.volume)?;
        let with_fuse = !options.no_fuse && can_fuse();
        Ok(DaemonConfig {
            endpoints: self.zone()?.endpoints().to_vec(),
            volume: options.volume.clone(),
            nbd_socket: options.nbd.clone(),
            nbd_listen: options.nbd_listen,
            insecure: options.insecure,
            fuse_dir: with_fuse.then(|| folder.join("fuse")),
            state_dir: folder,
            read_only: options.read_only,
            force: options.force,
            resume: false,
            holder: Some(HolderCommand {
                program: self.program.clone(),
                arguments: vec!["hold".to_owned()],
                again: if unattended { options.of_daemon(self, true)? } else { Vec::new() },
            }),
            old_client_fenced_by: options.old_client_fenced.then(operator),
            policy: options.error_after.map(|millis| match millis {
                0 => WaitPolicy::Wait,
                millis => WaitPolicy::EioAfter(Duration::from_millis(millis)),
            }),
            client_name: options.client_name.clone().unwrap_or_else(located_name),
        })
    }
}

/// Works like [`Host::find_or_attach`], for a caller that has already ended the attachments of outdated snapshots.
pub(crate) fn find_or_start(
    arguments: &AttachOptions,
    host: &Host,
) -> Result<FoundAttachment, Failure> {
    let folder = host.attachment_folder(&arguments.volume)?;
    let found = match daemon::report(&folder).map_err(|_| holder::status(&folder)) {
        Ok(report) => report,
        Err(Ok(Some(holder))) if holder.starts_again => follow(&folder)?,
        Err(_) => match in_background(arguments, host, &folder) {
            Ok(report) => return Ok(FoundAttachment { report, is_new: true }),
            Err(failure) => started_by_others(&folder)
                .ok_or_else(|| unless_still_starting(failure, &arguments.volume, &folder))?,
        },
    };
    let what = format!("attach volume {}", arguments.volume);
    outdated::check_not_renamed(host, &what, &found.status)?;
    if arguments.encrypted && !daemon::encrypted::is_encrypting(&folder) {
        return Err(connect::from_control(&what, &not_encrypted()));
    }
    Ok(FoundAttachment { report: found, is_new: false })
}

/// Replaces the conflict over a folder's lock by a timeout, if the daemon that holds the lock has not served yet. That
/// daemon waits for its zone however long that takes, and a mount at boot retries only after a timeout.
fn unless_still_starting(failure: Failure, volume: &str, folder: &Path) -> Failure {
    if failure.kind() != FailureKind::Conflict || !daemon::is_locked(folder) {
        return failure;
    }
    Failure::new(FailureKind::Timeout, format!("attach volume {volume}"))
        .because("the daemon of an earlier command is still trying to attach it")
        .try_next(format!("see {}", folder.join(LOG).display()))
}

/// Waits for a daemon that another process is starting, and that has locked the folder but does not respond yet. `None`
/// if there is no such daemon, or it fails.
fn started_by_others(folder: &Path) -> Option<DaemonReport> {
    use ErrorKind::{BrokenPipe, ConnectionRefused, ConnectionReset, NotFound, UnexpectedEof};
    // The new daemon is not listening yet, or the previous one is exiting.
    let answers_later = |kind| {
        matches!(kind, NotFound | BrokenPipe | ConnectionRefused | ConnectionReset | UnexpectedEof)
    };
    let until = Instant::now() + SERVES_WITHIN;
    while daemon::is_locked(folder) {
        match daemon::report(folder) {
            Ok(report) => return Some(report),
            Err(DaemonError::Ask { cause, .. })
                if answers_later(cause.kind()) && Instant::now() < until =>
            {
                thread::sleep(CHECK_EVERY);
            }
            Err(_) => return None,
        }
    }
    None
}

/// Waits for the holder to restart a dead daemon.
///
/// # Errors
/// If no holder restarts it, or it does not serve in time.
pub(crate) fn follow(folder: &Path) -> Result<DaemonReport, Failure> {
    let name = volume_of(folder);
    let failed = |kind| Failure::new(kind, format!("restart the attach daemon of volume {name}"));
    let until = Instant::now() + SERVES_WITHIN;
    loop {
        if let Ok(report) = daemon::report(folder) {
            return Ok(report);
        }
        let holder =
            holder::status(folder).map_err(|error| failed(FailureKind::Error).because(error))?;
        if !holder.is_some_and(|holder| holder.starts_again) {
            return Err(failed(FailureKind::Unavailable)
                .because("its attach daemon has died and is not restarted automatically")
                .try_next(format!("ashlar attach {name}")));
        }
        if Instant::now() >= until {
            return Err(failed(FailureKind::Timeout)
                .because("its attach daemon has died, and its restart timed out")
                .try_next(format!("see {}", folder.join(LOG).display())));
        }
        holder::hurry(folder).map_err(|error| failed(FailureKind::Error).because(error))?;
        thread::sleep(CHECK_EVERY);
    }
}

/// Whether this user can mount a FUSE file: users other than root need fusermount3.
fn can_fuse() -> bool {
    let open = OpenOptions::new().read(true).write(true).open("/dev/fuse").is_ok();
    let path = std::env::var_os("PATH").unwrap_or_default();
    let helper = || std::env::split_paths(&path).any(|folder| folder.join("fusermount3").exists());
    open && (nix::unistd::geteuid().is_root() || helper())
}

/// Starts the daemon and returns once it serves.
fn in_background(
    arguments: &AttachOptions,
    host: &Host,
    folder: &Path,
) -> Result<DaemonReport, Failure> {
    let what = || format!("attach volume {}", arguments.volume);
    let failed = |error: std::io::Error| Failure::new(FailureKind::Error, what()).because(error);
    if daemon::find(&host.attachments, &arguments.volume).is_none() {
        check_volume(arguments, host)?;
    }
    fs::create_dir_all(folder).map_err(failed)?;
    // A failure here should not fail the attach.
    rotate_if_large(folder).ok();
    let log_path = folder.join(LOG);
    let log = OpenOptions::new().create(true).append(true).open(&log_path).map_err(failed)?;
    let said_before = log.metadata().map_or(0, |metadata| metadata.len());
    let mut command = scope::command(&host.program);
    command.args(arguments.of_daemon(host, false)?);
    let mut child = command
        // The working folder may be on a mount, which the daemon would keep busy.
        .current_dir("/")
        .env_remove(PARENT_VARIABLE)
        .env("NO_COLOR", "1")
        .envs(secrets_of_process())
        .stdin(Stdio::null())
        .stdout(log.try_clone().map_err(failed)?)
        .stderr(log)
        .process_group(0)
        .spawn()
        .map_err(failed)?;
    let served = wait_served(&mut child, folder)
        .ok_or_else(|| ended(&what(), &mut child, &log_path, said_before));
    reap(child);
    served
}

/// The variables that give a daemon the certificate and the master key of this process.
fn secrets_of_process() -> [(&'static str, OsString); 4] {
    let (file, command) = match key_source() {
        Some(KeySource::File(file)) => {
            (std::path::absolute(file).unwrap_or_default().into(), OsString::new())
        }
        Some(KeySource::Command(command)) => (OsString::new(), command.clone()),
        _ => Default::default(),
    };
    [
        (
            TLS_DIR_VARIABLE,
            credentials().folder().map(|folder| folder.0.clone().into()).unwrap_or_default(),
        ),
        (TLS_LATER_VARIABLE, if credentials().is_plain() { "1" } else { "" }.into()),
        (KEY_FILE_VARIABLE, file),
        (KEY_COMMAND_VARIABLE, command),
    ]
}

/// Checks that the volume exists before starting a daemon, so that a wrong name or endpoint is reported immediately.
/// Not called for a saved attachment, which needs no control plane.
fn check_volume(arguments: &AttachOptions, host: &Host) -> Result<(), Failure> {
    let what = format!("attach volume {}", arguments.volume);
    if names_snapshot(&arguments.volume) {
        if !arguments.read_only || arguments.force || arguments.standby {
            return Err(Failure::new(FailureKind::Usage, what)
                .because("a snapshot can only be read")
                .try_next(format!(
                    "ashlar volume clone --linked {} NEW_VOLUME",
                    arguments.volume
                )));
        }
        return snapshot::current_id(host, &what, &arguments.volume).map(drop);
    }
    let found = host.zone()?.ask(
        &what,
        &v1::GetVolumeRequest { volume: arguments.volume.clone(), ..Default::default() },
    );
    found.map(drop)
}

/// Waits for the daemon's status; `None` if it exits or times out.
fn wait_served(child: &mut Child, folder: &Path) -> Option<DaemonReport> {
    let deadline = Instant::now() + SERVES_WITHIN;
    while Instant::now() < deadline {
        if let Ok(report) = daemon::report(folder)
            && report.status.pid == child.id()
        {
            return Some(report);
        }
        if !matches!(child.try_wait(), Ok(None)) {
            return None;
        }
        thread::sleep(CHECK_EVERY);
    }
    None
}

/// Reads the startup error of a background daemon from its log.
fn ended(what: &str, child: &mut Child, log: &Path, from: u64) -> Failure {
    let next = format!("see {}", log.display());
    let Ok(Some(status)) = child.try_wait() else {
        return Failure::new(FailureKind::Timeout, what.to_owned())
            .because(format!("process {} is still trying to attach it", child.id()))
            .try_next(next);
    };
    let code = status.code().and_then(|code| u8::try_from(code).ok()).unwrap_or(1);
    let said = fs::read(log).unwrap_or_default();
    let said = said.get(usize::try_from(from).unwrap_or(0)..).unwrap_or_default();
    let failure = Failure::new(FailureKind::from_exit_code(code), what)
        .caused_by_printed(&String::from_utf8_lossy(said));
    match log.parent().filter(|_| failure.has_reason(ashlar_proto::reason::Reason::VolumeInUse)) {
        Some(folder) => {
            let volume = volume_of(folder);
            failure.try_next(format!(
                "unmount it and run `ashlar detach {volume}` on that host. If that host is lost, run `ashlar detach {volume} \
                 --force` here, which gives up its unsynced writes"
            ))
        }
        None => failure.try_next(next),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_client::daemon::DaemonStatus;
    use std::io::{BufRead, BufReader, Write};
    use std::os::unix::net::UnixListener;

    #[test]
    fn the_lock_of_a_daemon_that_waits_for_its_zone_is_a_timeout_and_no_conflict() {
        let folder = tempfile::tempdir().unwrap();
        let kind = || {
            let conflict = Failure::new(FailureKind::Conflict, "attach volume db");
            unless_still_starting(conflict, "db", folder.path()).kind()
        };
        assert_eq!(kind(), FailureKind::Conflict);
        let lock = fs::File::create(folder.path().join("lock")).unwrap();
        lock.lock().unwrap();
        assert_eq!(kind(), FailureKind::Timeout);
    }

    #[test]
    fn a_daemon_that_is_ending_is_no_sign_that_the_next_one_fails() {
        let folder = tempfile::tempdir().unwrap();
        let lock = fs::File::create(folder.path().join("lock")).unwrap();
        lock.lock().unwrap();
        let daemons = UnixListener::bind(folder.path().join("control.sock")).unwrap();
        thread::spawn(move || {
            drop(daemons.accept().unwrap());
            let mut caller = BufReader::new(daemons.accept().unwrap().0);
            caller.read_line(&mut String::new()).unwrap();
            let status = DaemonStatus { pid: 7, ..Default::default() };
            writeln!(caller.get_mut(), "{}", serde_json::json!({ "status": status })).unwrap();
        });
        assert_eq!(started_by_others(folder.path()).map(|report| report.status.pid), Some(7));
    }

    #[test]
    fn every_name_that_a_volume_can_have_gives_a_folder_of_its_own() {
        for name in ["demo", "-x", ".data", ".", "..", "a.b", "vol-a-0123", "db@friday"] {
            let folder = Path::new("/r").join(folder_name(name).unwrap());
            assert_eq!(folder.parent(), Some(Path::new("/r")), "{name}");
            assert!(!folder.to_string_lossy().contains("/."), "{name}");
            assert_eq!(volume_of(&folder), name);
        }
        assert_eq!(folder_name("demo").as_deref(), Some("demo"), "folders stay where they are");
        for wrong in ["", "a/b", "../x", "a b"] {
            assert_eq!(folder_name(wrong), None, "{wrong}");
        }
    }
}
