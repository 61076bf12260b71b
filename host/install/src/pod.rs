//! The files of a host whose member and node run in a Kubernetes pod (`host/kubernetes/`).
//!
//! A pod has neither systemd nor the package's users, and nobody edits its files by hand. Its own process starts the
//! member and the node, and keeps their configuration current.

use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use ashlar_admin::{Failure, FailureKind};
use ashlar_env::task::storage_pod;
use ashlar_tls::TlsFolder;
use toml::Value;

use crate::files::{self, HostFiles, HostService, at};
use crate::{addresses, refusal, stores};

/// The port of a member.
pub const MEMBER_PORT: u16 = crate::MEMBER_PORT;

type Starter = Box<dyn Fn(PodService) -> Result<(), Failure> + Send + Sync>;
static STARTER: OnceLock<Starter> = OnceLock::new();

/// A server of a storage pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum PodService {
    /// The member of the control plane, which only three hosts have.
    Member,
    /// The storage node.
    Node,
}

impl PodService {
    /// The number of the server's user and group. The users differ, so that the node cannot read the authority's key.
    /// Distributions give these numbers to nobody, so no user of the host owns the files.
    #[must_use]
    pub const fn user(self) -> u32 {
        match self {
            Self::Member => 65_101,
            Self::Node => 65_102,
        }
    }

    /// The path of the server's configuration.
    #[must_use]
    pub fn file(self) -> String {
        self.on_host().file()
    }

    /// The folder of the server's certificate.
    #[must_use]
    pub fn tls_folder(self) -> TlsFolder {
        self.on_host().tls_folder()
    }

    /// Creates the server's data folder, which no other user may enter.
    ///
    /// # Errors
    /// If the folder cannot be written.
    pub fn prepare(self) -> Result<(), Failure> {
        let folder = match self {
            Self::Member => files::MEMBER_DATA,
            Self::Node => files::NODE_DATA,
        };
        files::give_to(self.on_host(), folder.as_ref())?;
        fs::set_permissions(folder, fs::Permissions::from_mode(0o700)).map_err(at(folder))
    }

    const fn on_host(self) -> HostService {
        match self {
            Self::Member => HostService::Member,
            Self::Node => HostService::Node,
        }
    }

    pub(crate) const fn of(service: HostService) -> Option<Self> {
        match service {
            HostService::Member => Some(Self::Member),
            HostService::Node | HostService::Drive(_) => Some(Self::Node),
            HostService::Renewal => None,
        }
    }
}

/// Makes [`crate::init`] and [`crate::join`] start their servers with this function instead of systemd.
pub fn start_servers_with(
    starter: impl Fn(PodService) -> Result<(), Failure> + Send + Sync + 'static,
) {
    drop(STARTER.set(Box::new(starter)));
}

/// Refuses a command that would change the files of a storage pod behind the back of the pod's own process.
pub(crate) fn refuse_commands() -> Result<(), Failure> {
    if storage_pod().is_none() || STARTER.get().is_some() {
        return Ok(());
    }
    Err(refusal(
        FailureKind::Usage,
        "this is a Kubernetes pod, which sets itself up from the chart",
    )
    .try_next(
        "change the value cluster.drives, or the labels of the nodes; see docs/use/kubernetes.md",
    ))
}

/// Starts a service in the pod. The pod's process renews certificates itself, so it has no timer to start.
pub(crate) fn start(service: HostService) -> Result<(), Failure> {
    refuse_commands()?;
    PodService::of(service).zip(STARTER.get()).map_or(Ok(()), |(server, start)| start(server))
}

/// The folder of the certificate that this host's commands use.
#[must_use]
pub fn commands_tls_folder() -> TlsFolder {
    HostService::Renewal.tls_folder()
}

/// What the configuration files of a pod say.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct PodFiles {
    /// The number of the member, if the host has one.
    pub member: Option<u64>,
    /// The member has founded the zone.
    pub is_founder: bool,
    /// The number of the node, if the host has one yet.
    pub node: Option<u32>,
    /// The folders of the node's stores.
    pub stores: Vec<PathBuf>,
    /// The addresses of the members that this host knows.
    pub members: Vec<String>,
}

impl PodFiles {
    /// Reads the files. Those that do not exist yet are no error.
    ///
    /// # Errors
    /// If a file is malformed.
    pub fn read() -> Result<Self, Failure> {
        let HostFiles { member, nodes } = HostFiles::read()?;
        let node = nodes.into_iter().next().map(|node| node.settings);
        Ok(Self {
            member: member.as_ref().map(|member| member.member),
            is_founder: member.is_some_and(|member| member.join.is_empty()),
            node: node.as_ref().map(|node| node.node.0),
            stores: node.map(|node| node.stores).unwrap_or_default(),
            members: files::endpoints().unwrap_or_default(),
        })
    }

    /// Whether the host has begun to found or to join a zone.
    #[must_use]
    pub const fn has_zone(&self) -> bool {
        self.member.is_some() || self.node.is_some()
    }
}

/// The address of the member on a host with this address.
#[must_use]
pub fn member_address(host: IpAddr) -> String {
    SocketAddr::new(host, MEMBER_PORT).to_string()
}

/// Makes the servers listen at these addresses of the primary and the replication network. Returns those that have to
/// restart for it.
///
/// # Errors
/// If a file cannot be written.
pub fn set_addresses(primary: IpAddr, replication: IpAddr) -> Result<Vec<PodService>, Failure> {
    let (present, mut changed) = (PodFiles::read()?, Vec::new());
    let member = [("listen", Some(member_address(primary).into()))];
    if present.member.is_some() && files::write_keys(&PodService::Member.file(), member)? {
        changed.push(PodService::Member);
    }
    let [primary, replication] =
        addresses::of_node(&primary.to_string(), Some(&replication.to_string()));
    let node = [
        ("primary_address", Some(primary.into())),
        ("replication_address", Some(replication.into())),
    ];
    if present.node.is_some() && files::write_keys(files::NODE, node)? {
        changed.push(PodService::Node);
    }
    Ok(changed)
}

/// Gives the node these stores, each with this capacity if there is one. Returns whether the node has to restart.
///
/// Only a new store's folder is created. A known one that is missing belongs to a drive that is not mounted.
///
/// # Errors
/// If a folder or the file cannot be written.
pub fn set_stores(wanted: &[PathBuf], capacity_bytes: Option<u64>) -> Result<bool, Failure> {
    let known = PodFiles::read()?.stores;
    // An operator creates the folder on a drive that replaces a failed one.
    let is_fresh = |store: &Path| store.is_dir() && !stores::has_files(store);
    for store in wanted.iter().filter(|store| !known.contains(store) || is_fresh(store)) {
        stores::give_to(HostService::Node, store)?;
    }
    let folders = Vec::from_iter(wanted.iter().map(|store| store.display().to_string()));
    let capacity =
        capacity_bytes.map(|bytes| Value::from(i64::try_from(bytes).unwrap_or(i64::MAX)));
    files::write_keys(files::NODE, [("stores", Some(folders.into())), ("capacity_bytes", capacity)])
}

/// Points the host's commands and its node at these members.
///
/// # Errors
/// If a file cannot be written.
pub fn set_members(members: &[String]) -> Result<(), Failure> {
    files::write_endpoints(members)?;
    let control = [("control", Some(members.to_vec().into()))];
    PodFiles::read()?.node.map(|_| files::write_keys(files::NODE, control)).transpose().map(drop)
}

/// Moves the files of a member that its zone has removed out of the way, so that the host can get a new member. The
/// member must not run.
///
/// # Errors
/// If a file cannot be moved.
pub fn shelve_member(member: u64) -> Result<(), Failure> {
    let shelf = format!("{}-{member}-removed", files::MEMBER_DATA);
    if stores::has_files(files::MEMBER_DATA.as_ref()) {
        fs::rename(files::MEMBER_DATA, &shelf).map_err(at(&shelf))?;
    }
    let tls = PodService::Member.tls_folder().0;
    if tls.exists() {
        fs::remove_dir_all(&tls).map_err(at(&tls))?;
    }
    // The configuration goes last, so that the next round repeats what was interrupted.
    let file = PodService::Member.file();
    fs::remove_file(&file).map_err(at(&file))
}
