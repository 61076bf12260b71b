//! The files and services of an installed host. A member's or node's file that exists is the operator's.

use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown, fchown};
use std::path::{Path, PathBuf};
use std::process::Command;

use ashlar_admin::{Failure, FailureKind};
use ashlar_controlplane::MemberSettings;
use ashlar_env::mounts;
use ashlar_env::task::storage_pod;
use ashlar_node::NodeSettings;
use ashlar_proto::address::Address;
use ashlar_proto::v1;
use ashlar_tls::{Role, TlsFolder};
use nix::unistd::User;
use toml::{Table, Value, toml};

use super::nodes::{DRIVE_NODES, InstalledNode};
use super::pod::{self, PodService};
use super::{HostOptions, addresses, certificates, refusal, stores};

const MEMBER: &str = "/etc/ashlar/member.toml";
pub(super) const MEMBER_DATA: &str = "/var/lib/ashlar/member";
pub(super) const NODE_DATA: &str = "/var/lib/ashlar/node";
pub(super) const NODE: &str = "/etc/ashlar/node.toml";
const CLIENT: &str = "/etc/ashlar/config.toml";
/// By zone, its members when this host last asked. It tells a removed member from an endpoint that an operator gave.
const KNOWN_MEMBERS: &str = "/etc/ashlar/known-members";
/// Only until the zone has formed: later it would let a member whose folder is lost start a second zone.
const BOOTSTRAP: &str = "bootstrap = true\n";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum HostService {
    Member,
    /// The node of `--store`.
    Node,
    /// The node with this number, which has one drive.
    Drive(u32),
    /// Of the certificate and the members that commands use.
    Renewal,
}

impl HostService {
    pub(super) fn unit(self) -> String {
        match self {
            Self::Member => "ashlar-member".into(),
            Self::Node => "ashlar-node".into(),
            Self::Drive(node) => format!("ashlar-node@{node}"),
            Self::Renewal => "ashlar-renew.timer".into(),
        }
    }

    /// Its configuration.
    pub(super) fn file(self) -> String {
        match self {
            Self::Member => MEMBER.into(),
            Self::Node => NODE.into(),
            Self::Drive(node) => format!("{DRIVE_NODES}/{node}/node.toml"),
            Self::Renewal => CLIENT.into(),
        }
    }

    /// Beside its configuration, where a process that runs without TLS looks for its first certificate.
    pub(super) fn tls_folder(self) -> TlsFolder {
        match self {
            Self::Member => certificates::folder(Role::Member),
            Self::Node | Self::Drive(_) => {
                TlsFolder(Path::new(&self.file()).with_file_name("tls/node"))
            }
            Self::Renewal => certificates::folder(Role::Client),
        }
    }

    /// The command that prints the service's log.
    pub(super) fn log_command(self) -> String {
        storage_pod().map_or_else(
            || format!("journalctl -u {}", self.unit()),
            |pod| format!("kubectl logs {pod}"),
        )
    }

    pub(super) fn start(self) -> Result<(), Failure> {
        if storage_pod().is_some() {
            return pod::start(self);
        }
        systemctl(&["daemon-reload"])?;
        systemctl(&["enable", "--now", &self.unit()])
    }

    pub(super) fn restart(self) -> Result<(), Failure> {
        systemctl(&["restart", &self.unit()])
    }

    pub(super) fn disable(self) -> Result<(), Failure> {
        systemctl(&["disable", "--now", &self.unit()])
    }
}

fn systemctl(arguments: &[&str]) -> Result<(), Failure> {
    let done = Command::new("systemctl").args(arguments).output().map_err(at("systemctl"))?;
    if done.status.success() {
        return Ok(());
    }
    Err(refusal(FailureKind::Error, String::from_utf8_lossy(&done.stderr).trim()))
}

pub(super) fn at<E: std::fmt::Display>(path: impl AsRef<Path>) -> impl FnOnce(E) -> Failure {
    move |error| refusal(FailureKind::Error, format!("{}: {error}", path.as_ref().display()))
}

/// What this host is configured to run.
#[derive(Debug, Default)]
pub(super) struct HostFiles {
    pub(super) member: Option<MemberSettings>,
    pub(super) nodes: Vec<InstalledNode>,
}

impl HostFiles {
    pub(super) fn read() -> Result<Self, Failure> {
        if !nix::unistd::geteuid().is_root() {
            return Err(refusal(FailureKind::Usage, "that needs root"));
        }
        let present = |path| Some(Path::new(path)).filter(|path| path.exists());
        Ok(Self {
            member: present(MEMBER).map(MemberSettings::load).transpose().map_err(at(MEMBER))?,
            nodes: InstalledNode::read_all()?,
        })
    }

    /// Refuses if the files are for another zone than the one with this name, these members and these nodes.
    pub(super) fn check_zone(
        &self,
        zone: &str,
        members: &[String],
        nodes: &[v1::Node],
    ) -> Result<(), Failure> {
        let knows = |control: &String| {
            members.iter().any(|member| control.strip_prefix("http://") == Some(member))
        };
        // All members that its file names may have been replaced.
        let is_listed = |own: &NodeSettings| {
            nodes.iter().any(|node| {
                node.id == own.node.0 && node.primary_address == own.primary_address.to_string()
            })
        };
        let other_node = self.nodes.iter().find(|InstalledNode { settings: node, .. }| {
            node.zone.to_string() != zone || !(node.control.iter().any(knows) || is_listed(node))
        });
        let has_other_member = self
            .member
            .as_ref()
            .is_some_and(|own| own.zone != zone || !members.contains(&own.listen));
        if other_node.is_some() || has_other_member {
            let file = other_node.map_or(HostService::Member, |node| node.service).file();
            return Err(refusal(
                FailureKind::Conflict,
                format!("{file} does not belong to this zone"),
            )
            .try_next("if it was removed from the zone, stop its service and delete that file and the folders it names"));
        }
        Ok(())
    }
}

/// The configuration files of this host's member and nodes. None for other users than root, who cannot check their folders.
#[must_use]
pub fn config_files() -> Vec<PathBuf> {
    let member = Some(PathBuf::from(MEMBER)).filter(|file| file.exists());
    member
        .into_iter()
        .chain(super::node_files())
        .filter(|_| nix::unistd::geteuid().is_root())
        .collect()
}

pub(super) fn read(path: &str) -> Result<String, Failure> {
    ashlar_env::text::read(path.as_ref()).map_err(at(path))
}

/// Sets one key of a file, which need not exist.
fn write_key(path: &str, key: &str, value: Value) -> Result<(), Failure> {
    write_keys(path, [(key, Some(value))]).map(drop)
}

/// Sets several keys of a file at once, and removes those without a value. Returns whether the file has changed.
pub(super) fn write_keys<const N: usize>(
    path: &str,
    keys: [(&str, Option<Value>); N],
) -> Result<bool, Failure> {
    let text = if Path::new(path).exists() { read(path)? } else { String::new() };
    let before: Table = text.parse().map_err(at(path))?;
    let mut table = before.clone();
    for (key, value) in keys {
        match value {
            Some(value) => table.insert(key.into(), value),
            None => table.remove(key),
        };
    }
    if table == before {
        return Ok(false);
    }
    let text = table.to_string();
    if path == NODE {
        // With a file that cannot be read, nothing could correct the mistake.
        text.parse::<NodeSettings>().map_err(|error| refusal(FailureKind::Usage, error))?;
    }
    write(path, &text).map(|()| true)
}

/// Replaces a file whole or not at all.
pub(super) fn write(path: &str, text: &str) -> Result<(), Failure> {
    let folder = Path::new(path).parent().unwrap_or(Path::new("/"));
    let written = || -> io::Result<()> {
        fs::create_dir_all(folder)?;
        let (draft, old) = (format!("{path}.{}", std::process::id()), fs::metadata(path).ok());
        ashlar_env::file::replace_through(draft.as_ref(), path.as_ref(), 0o600, |file| {
            fchown(&*file, old.as_ref().map(MetadataExt::uid), old.as_ref().map(MetadataExt::gid))?;
            file.set_permissions(
                old.map_or_else(|| fs::Permissions::from_mode(0o644), |old| old.permissions()),
            )?;
            file.write_all(text.as_bytes())
        })
    };
    written().map_err(at(path))
}

/// The configuration of a member that joins `others`, or founds the zone if there are none.
pub(super) fn write_member(
    zone: &str,
    (id, listen): (u64, &str),
    others: &[String],
    (host, has_tls): (&HostOptions, bool),
) -> Result<(), Failure> {
    let (id, listen) = (i64::try_from(id).unwrap_or(0), listen.to_owned());
    let mut table =
        toml! { zone = zone  member = id  data_dir = MEMBER_DATA  listen = (listen.clone()) };
    if others.is_empty() {
        table.extend(toml! { bootstrap = true  [peers] "1" = listen });
    } else {
        table.insert("join".into(), others.to_vec().into());
    }
    if let Some(repository) = host.repository.clone() {
        table.extend(toml! { [snapshots] repository = repository });
    }
    table.extend(has_tls.then(|| tls_key(HostService::Member)));
    write(MEMBER, &table.to_string())
}

pub(super) fn tls_key(service: HostService) -> (String, Value) {
    ("tls_dir".to_owned(), service.tls_folder().to_string().into())
}

/// Adds a key to the configuration of a member or node, unless it has that. Comments stay.
pub(super) fn add_key(service: HostService, (key, value): (String, Value)) -> Result<(), Failure> {
    let file = &service.file();
    let text = read(file)?;
    if text.parse::<Table>().map_err(at(file))?.contains_key(&key) {
        Ok(())
    } else {
        write(file, &format!("{key} = {value}\n{text}"))
    }
}

/// Creates a folder for the user that a member or node runs as.
///
/// The unit `ashlar-node` takes over its folders from the member's user when it starts (`packaging/prepare-node`), so
/// after an upgrade its user changes only with its next start.
pub(super) fn give_to(service: HostService, folder: &Path) -> Result<(), Failure> {
    if let Some(server) = storage_pod().and(PodService::of(service)) {
        return create_for(folder, server.user(), server.user());
    }
    let node = (service == HostService::Node).then(|| NodeSettings::load(NODE.as_ref()).ok());
    let used = node.flatten().and_then(|node| node.data_dir.metadata().ok());
    if let Some(used) = used.filter(|used| used.uid() != 0) {
        return create_for(folder, used.uid(), used.gid());
    }
    let name = if matches!(service, HostService::Drive(_)) { "ashlar-node" } else { "ashlar" };
    let user = User::from_name(name).ok().flatten().ok_or_else(|| {
        refusal(FailureKind::Usage, format!("there is no user `{name}`"))
            .try_next("install the package")
    })?;
    create_for(folder, user.uid.as_raw(), user.gid.as_raw())
}

fn create_for(folder: &Path, user: u32, group: u32) -> Result<(), Failure> {
    // Whatever the umask is, that user must get there.
    let missing: Vec<_> = folder.ancestors().take_while(|above| !above.exists()).collect();
    fs::create_dir_all(folder).map_err(at(folder))?;
    missing
        .into_iter()
        .try_for_each(|made| fs::set_permissions(made, fs::Permissions::from_mode(0o755)))
        .map_err(at(folder))?;
    chown(folder, Some(user), Some(group)).map_err(at(folder))
}

pub(super) fn end_bootstrap() -> Result<(), Failure> {
    let text = read(MEMBER)?;
    if text.contains(BOOTSTRAP) { write(MEMBER, &text.replace(BOOTSTRAP, "")) } else { Ok(()) }
}

/// A checked configuration for a node. Changes nothing.
pub(super) fn node_text(
    zone: &str,
    (number, own): (u32, &str),
    (members, listed): (&[String], &[v1::Node]),
    (host, has_tls): (&HostOptions, bool),
) -> Result<String, Failure> {
    let (mut stores, mut devices) = (Vec::new(), Vec::new());
    for disk in &host.stores {
        let unmounted = mounts::missing_mount(disk, None)
            .map(|point| format!("{} is in /etc/fstab, but not mounted", point.display()));
        if let Some(why) = mounts::why_no_folder(disk).or(unmounted) {
            return Err(refusal(FailureKind::Usage, why));
        }
        let disk = disk.canonicalize().map_err(at(disk))?;
        let (device, store) = (fs::metadata(&disk).map_err(at(&disk))?.dev(), disk.join("store"));
        if devices.contains(&device) {
            let why = format!("{} must be a folder on a file system of its own", disk.display());
            return Err(refusal(FailureKind::Usage, why));
        }
        stores::check_access(&disk)?;
        stores::former_node(&store, (listed, own), FailureKind::Usage, |former, port| {
            (former, port) == (number, 7000)
        })?;
        devices.push(device);
        stores.push(store.display().to_string());
    }
    let [primary, replication] = addresses::of_node(own, host.replication_address.as_deref());
    addresses::check_free(&primary)?;
    addresses::check_free(&replication)?;
    let mut table = toml! {
        zone = zone
        node = number
        data_dir = NODE_DATA
        stores = stores
        primary_address = primary
        replication_address = replication
        control = (members.to_vec())
    };
    table.extend(host.rack.clone().map(|rack| ("rack".to_owned(), Value::from(rack))));
    table.extend(has_tls.then(|| tls_key(HostService::Node)));
    let text = table.to_string();
    text.parse::<NodeSettings>().map_err(|error| refusal(FailureKind::Usage, error))?;
    Ok(text)
}

/// Creates the folders of the stores, and writes the configuration last.
pub(super) fn write_node(text: &str) -> Result<(), Failure> {
    let stores: Vec<PathBuf> = text.parse::<NodeSettings>().map_err(at(NODE))?.stores;
    stores.iter().try_for_each(|store| stores::give_to(HostService::Node, store))?;
    write(NODE, text)
}

/// Points the node at these members, if its file has them on one line, as `cluster` writes them.
pub(super) fn write_control(node: HostService, members: &[String]) -> Result<(), Failure> {
    let text = read(&node.file())?;
    match text.lines().find(|line| line.starts_with("control = [") && line.ends_with(']')) {
        Some(line) => write(
            &node.file(),
            &text.replacen(line, &format!("control = {}", Value::from(members.to_vec())), 1),
        ),
        None => Ok(()),
    }
}

pub(super) fn write_zone(zone: &str) -> Result<(), Failure> {
    write(ashlar_host_base::identity::ZONE_FILE, &format!("{zone}\n"))
}

/// The members that this host's commands know.
pub(super) fn endpoints() -> Result<Vec<String>, Failure> {
    let table: Table = read(CLIENT)?.parse().map_err(at(CLIENT))?;
    let list = table.get("endpoint").and_then(Value::as_str).unwrap_or_default();
    let short = |one: Address<'_>| {
        if one.is_plain() { one.authority().to_owned() } else { one.to_string() }
    };
    Ok(Address::list(list).map(short).collect())
}

/// Points this host's commands and clients at these members. Other keys stay.
pub(super) fn write_endpoints(members: &[String]) -> Result<(), Failure> {
    write_key(CLIENT, "endpoint", members.join(",").into())
}

/// None if an earlier release has installed this host, or the file is damaged: then no endpoint is dropped.
pub(super) fn known_members(zone: &str) -> Vec<String> {
    let table = read(KNOWN_MEMBERS).ok().and_then(|text| text.parse::<Table>().ok());
    table.and_then(|mut table| table.remove(zone)?.try_into().ok()).unwrap_or_default()
}

pub(super) fn write_known_members(zone: &str, members: &[String]) -> Result<(), Failure> {
    write_key(KNOWN_MEMBERS, zone, members.to_vec().into())
}
