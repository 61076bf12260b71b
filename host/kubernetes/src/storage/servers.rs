//! The member and the node of a storage pod, as children of its process.

use std::io::Write;
use std::os::unix::fs::fchown;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use ashlar_admin::Failure;
use ashlar_install::pod::{PodFiles, PodService};

use crate::supervised::SupervisedChild;
use crate::{PROGRAM, at};

/// The keys of an S3 repository, in the user's secret and where the member can read them.
const CREDENTIALS_IN_SECRET: &str = "/secret/s3-credentials";
const CREDENTIALS_FOR_MEMBER: &str = "/etc/ashlar/s3-credentials";

#[derive(Clone, Debug)]
pub(super) struct Servers {
    pub(super) member: SupervisedChild,
    pub(super) node: SupervisedChild,
}

impl Servers {
    pub(super) fn new() -> Result<Self, Failure> {
        Ok(Self { member: SupervisedChild::new("member")?, node: SupervisedChild::new("node")? })
    }

    fn child(&self, server: PodService) -> &SupervisedChild {
        if server == PodService::Member { &self.member } else { &self.node }
    }

    /// Does nothing if the server runs already.
    pub(super) fn start(&self, server: PodService) -> Result<(), Failure> {
        server.prepare()?;
        let noun = if server == PodService::Member { "controlplane" } else { "node" };
        let mut command = Command::new(PROGRAM);
        command
            .args([noun, "run", "--config", &server.file()])
            .uid(server.user())
            .gid(server.user());
        if server == PodService::Node {
            // Huge pages make the start faster.
            command.env("GLIBC_TUNABLES", "glibc.malloc.hugetlb=1");
        }
        self.child(server).run(command);
        Ok(())
    }

    /// Starts what the host's files name, also in the middle of a join: the zone may need this member's vote already.
    pub(super) fn start_configured(&self) -> Result<(), Failure> {
        let files = PodFiles::read()?;
        files.member.map(|_| self.start(PodService::Member)).transpose()?;
        files.node.map(|_| self.start(PodService::Node)).transpose().map(drop)
    }

    pub(super) fn restart(&self, server: PodService) {
        self.child(server).restart();
    }

    /// Names a server that keeps ending.
    pub(super) fn crashing(&self) -> Option<String> {
        [("member", &self.member), ("node", &self.node)].into_iter().find_map(|(name, child)| {
            Some(format!(
                "the {name} has ended ({}); the pod's log has the cause",
                child.recent_crash()?
            ))
        })
    }
}

/// Only root may read the secret, because it may also hold the master key, which a member must never have.
pub(super) fn copy_repository_credentials() -> Result<(), Failure> {
    let copy = Path::new(CREDENTIALS_FOR_MEMBER);
    let Ok(credentials) = std::fs::read(CREDENTIALS_IN_SECRET) else { return Ok(()) };
    if std::fs::read(copy).is_ok_and(|present| present == credentials) {
        return Ok(());
    }
    let fill = |draft: &mut std::fs::File| {
        fchown(&*draft, Some(PodService::Member.user()), None)?;
        draft.write_all(&credentials)
    };
    ashlar_env::file::replace_through(&copy.with_extension("new"), copy, 0o600, fill)
        .map_err(at(copy))
}
