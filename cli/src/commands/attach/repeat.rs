//! An attachment that exists already: `ashlar attach` succeeds if that is what it asks for, and names the difference otherwise.

use std::path::{Path, PathBuf, absolute};

use ashlar_admin::{Failure, FailureKind};
use ashlar_client::daemon::{self, DaemonStatus};
use ashlar_host::Host;

use super::AttachArgs;

fn refuse(asked: &AttachArgs, status: &DaemonStatus, why: Option<String>) -> Result<(), Failure> {
    why.map_or(Ok(()), |why| Err(refusal(asked, status, why)))
}

fn refusal(asked: &AttachArgs, status: &DaemonStatus, why: String) -> Failure {
    Failure::new(FailureKind::Conflict, format!("attach volume {}", asked.volume))
        .with_reason("ALREADY_ATTACHED")
        .because(format!("it is already attached to this host, by process {}", status.pid))
        .because(why)
        .try_next(format!("ashlar detach {}, then repeat this command", asked.volume))
}

fn first_set(options: &[(&'static str, bool)]) -> Option<&'static str> {
    Some(options.iter().find(|(_, is_set)| *is_set)?.0)
}

fn differs_in(options: &[(&'static str, bool)]) -> Option<String> {
    first_set(options).map(|option| format!("that attachment differs in {option}"))
}

/// Checks a daemon that its holder has restarted, or another command has started meanwhile. A plain `ashlar attach`
/// restarts any dead daemon, so only what the caller would rely on is compared.
pub(super) fn check_found(
    asked: &AttachArgs,
    status: &DaemonStatus,
    folder: &Path,
) -> Result<(), Failure> {
    let machine = daemon::machine(folder);
    let lacks = |wanted: &Option<PathBuf>, found: Option<&PathBuf>| {
        wanted.as_ref().is_some_and(|it| absolute(it).ok().as_ref() != found || !it.exists())
    };
    let compared = [
        ("--read-only", asked.options().read_only && !status.read_only),
        ("--nbd", lacks(&asked.nbd, Some(&status.nbd_socket))),
        ("--vhost-user", lacks(&asked.vhost_user, machine.vhost_user.as_ref())),
    ];
    refuse(asked, status, differs_in(&compared))
}

/// Checks that the running daemon in `folder` serves all that the arguments ask for.
pub(super) fn check_is_same(
    asked: &AttachArgs,
    status: &DaemonStatus,
    host: &Host,
    folder: &Path,
) -> Result<(), Failure> {
    let fenced = |why: &str| refusal(asked, status, format!("that attachment is fenced: {why}"));
    host.check_is_current(&format!("attach volume {}", asked.volume), status, fenced)?;
    check_found(asked, status, folder)?;
    let machine = daemon::machine(folder);
    let compared = [
        ("--read-only", asked.options().read_only != status.read_only),
        // A standby becomes the writer, at once if there is no other.
        ("--standby", !asked.standby && machine.standby),
        ("--no-fuse", !asked.no_fuse && status.fuse_file.is_none()),
        ("--encrypted", asked.encrypted && !daemon::encrypted::is_encrypting(folder)),
        ("--locality", asked.locality.is_some_and(|wanted| wanted != machine.locality)),
    ];
    refuse(asked, status, differs_in(&compared))?;
    // A daemon does not report these. The hook of libvirt relies on the refusal of `--nbd-owner`, so that it takes over
    // no attachment of somebody else.
    let unknown = first_set(&[
        ("--force", asked.force),
        ("--nbd-owner", asked.nbd_owner.is_some()),
        ("--nbd-listen", asked.nbd_listen.is_some()),
        ("--error-after", asked.error_after.is_some()),
        ("--client-name", asked.client_name.is_some()),
    ]);
    refuse(asked, status, unknown.map(|option| format!("{option} works only for a new attachment")))
}

#[test]
fn a_plain_attach_accepts_a_restarted_reader_but_no_writer_passes_for_a_reader() {
    #[derive(clap::Parser)]
    struct Line {
        #[command(flatten)]
        asked: AttachArgs,
    }
    let check = |line: &str, read_only| {
        let Line { asked } = clap::Parser::parse_from(line.split(' '));
        check_found(&asked, &DaemonStatus { read_only, ..Default::default() }, Path::new("/none"))
    };
    assert!(check("attach v", true).is_ok());
    assert!(check("attach v --read-only", false).is_err());
}
