//! Checks drives, and chooses the label, numbers and ports of their nodes. It changes nothing.

use std::path::Path;

use ashlar_admin::{Failure, FailureKind};
use ashlar_env::mounts;
use ashlar_node::NodeSettings;
use ashlar_proto::v1;
use ashlar_types::ZoneId;
use toml::{Table, Value, toml};

use super::{NewDrive, STORE, has_several, is_on};
use crate::addresses::{self, host_of, with_port};
use crate::files::{self, HostService, at};
use crate::nodes::InstalledNode;
use crate::stores::{self, has_files};
use crate::{HostOptions, MEMBER_PORT, refusal};

const DRIVES_MAX: u16 = 64;
const PRIMARY_PORT: u16 = 7200;
/// The ports of a host's first drive. Each further one has the next.
const PORTS: [(&str, u16); 5] = [
    ("primary_address", PRIMARY_PORT),
    ("primary_advertised", PRIMARY_PORT),
    ("replication_address", 7300),
    ("replication_advertised", 7300),
    ("http_listen", 7400),
];
/// The keys that a new node does not take from another of its host.
const OF_ONE_NODE: [&str; 5] =
    ["class", "capacity_bytes", "deliverable_iops", "deliverable_bytes_per_second", "tls_dir"];
/// With the longest IPv6 address, a label has 64 characters.
const HOST_NAME_CHARS: usize = 24;

/// The nodes of a host, with those that it is about to get.
pub(super) struct DrivePlan<'a> {
    pub(super) label: String,
    pub(super) nodes: Vec<InstalledNode>,
    /// The keys that all have in common.
    common: Table,
    listed: &'a [v1::Node],
    own: String,
    has_tls: bool,
}

/// Checks the drives of the first host of a zone.
pub(crate) fn check_first(
    zone: ZoneId,
    own: &str,
    host: &HostOptions,
    has_tls: bool,
) -> Result<(), Failure> {
    let members = vec![with_port(own, MEMBER_PORT)];
    let mut plan = DrivePlan::new((&zone.to_string(), members, &[]), own, (host, has_tls))?;
    host.drives.iter().try_for_each(|drive| plan.add(drive).map(drop))
}

/// Machines may have the same name, and join at the same moment. Their addresses differ.
fn new_label(own: &str) -> Result<String, Failure> {
    let name: String =
        ashlar_host_base::identity::client_name().chars().take(HOST_NAME_CHARS).collect();
    let label = format!("{name}-{}", addresses::of_member(own)?.ip());
    Ok(label.replace(|one: char| !one.is_ascii_alphanumeric() && one != '.', "-"))
}

impl<'a> DrivePlan<'a> {
    pub(super) fn new(
        (zone, members, listed): (&str, Vec<String>, &'a [v1::Node]),
        own: &str,
        (host, has_tls): (&HostOptions, bool),
    ) -> Result<Self, Failure> {
        let nodes = InstalledNode::read_all()?;
        let mut common = toml! { http_listen = "127.0.0.1:0" };
        if let Some(file) = nodes.first().map(|node| node.service.file()) {
            common.extend(files::read(&file)?.parse::<Table>().map_err(at(&file))?);
            common.retain(|key, _| !OF_ONE_NODE.contains(&key));
        } else {
            let other = host.replication_address.as_deref().unwrap_or(own);
            let [primary, replication] = [own, other].map(|host| with_port(host, 0));
            common.extend(toml! { primary_address = primary  replication_address = replication });
            common.extend(host.rack.clone().map(|rack| ("rack".to_owned(), rack.into())));
        }
        let known =
            nodes.iter().map(|node| node.settings.host.clone()).find(|label| !label.is_empty());
        let label = known.map_or_else(|| new_label(own), Ok)?;
        common.extend(toml! { zone = zone  host = (label.clone())  control = members });
        Ok(Self { label, nodes, common, listed, own: own.to_owned(), has_tls })
    }

    /// The node of a drive, with the text of its configuration if it is new.
    pub(super) fn add(
        &mut self,
        drive: &NewDrive,
    ) -> Result<(InstalledNode, Option<String>), Failure> {
        if let Some(why) = mounts::why_no_folder(&drive.folder) {
            return Err(refusal(FailureKind::Usage, why));
        }
        let folder = drive.folder.canonicalize().map_err(at(&drive.folder))?;
        self.check_file_system(&folder)?;
        stores::check_access(&folder)?;
        if let Some(node) = self.nodes.iter().find(|node| is_on(node, &folder)) {
            return self.check_known(node, drive).map(|()| (node.clone(), None));
        }
        let store = folder.join(STORE);
        let fits = |number, port: u16| {
            self.is_free(port.wrapping_sub(PRIMARY_PORT))
                && self.nodes.iter().all(|node| node.number() != number)
        };
        let former =
            stores::former_node(&store, (self.listed, &self.own), FailureKind::Conflict, fits)?;
        let (mut table, number) =
            self.next_place(former.map_or(0, |(_, port)| port - PRIMARY_PORT))?;
        let number = former.map_or(number, |(number, _)| number);
        let known = self.listed.iter().find(|one| former.is_some() && one.id == number);
        let class = drive.class.clone().or(known.map(|one| one.drive_class.clone()));
        let (service, data_dir) =
            (HostService::Drive(number), format!("/var/lib/ashlar/node-{number}"));
        table.extend(
            toml! { node = number  data_dir = data_dir  stores = [(store.display().to_string())] },
        );
        table.extend(class.map(|class| ("class".to_owned(), class.into())));
        table.extend(self.has_tls.then(|| files::tls_key(service)));
        let text = table.to_string();
        let settings =
            text.parse::<NodeSettings>().map_err(|error| refusal(FailureKind::Usage, error))?;
        let node = InstalledNode { service, settings };
        self.nodes.push(node.clone());
        Ok((node, Some(text)))
    }

    /// By the table of mounts, which a dead drive cannot block, and in which subvolumes count as one file system.
    fn check_file_system(&self, folder: &Path) -> Result<(), Failure> {
        let Some(own) = mounts::at(folder) else {
            return Err(refusal(
                FailureKind::Usage,
                format!("nothing is mounted at {}", folder.display()),
            )
            .try_next("mount the drive there, and list it in /etc/fstab"));
        };
        let others = self.nodes.iter().filter(|node| !is_on(node, folder));
        let stores = others.flat_map(|node| &node.settings.stores).map(AsRef::as_ref);
        let is_shared = |path: &&Path| {
            path.ancestors().find_map(mounts::at).is_some_and(|its| its.number == own.number)
        };
        match [Path::new("/")].into_iter().chain(stores).find(is_shared) {
            Some(other) => Err(refusal(
                FailureKind::Usage,
                format!("{} is on the same file system as {}", folder.display(), other.display()),
            )),
            None => Ok(()),
        }
    }

    fn check_known(&self, node: &InstalledNode, drive: &NewDrive) -> Result<(), Failure> {
        let NodeSettings { node: id, class, stores, .. } = &node.settings;
        let [store] = &stores[..] else { return Err(has_several(node)) };
        if drive.class.as_ref().is_some_and(|wanted| wanted != class) {
            return Err(refusal(
                FailureKind::Conflict,
                format!("{id} has that drive, with another class"),
            )
            .try_next(format!(
                "change `class` in {}, and restart {}",
                node.service.file(),
                node.service.unit()
            )));
        }
        let is_up = |one: &v1::Node| node.is(one) && one.state() == v1::NodeState::Up;
        if !has_files(store) && self.listed.iter().any(is_up) {
            return Err(refusal(
                FailureKind::Conflict,
                format!("{id} still runs on the drive that was mounted there"),
            )
            .try_next(format!("`ashlar drive remove {id}` moves its replicas away")));
        }
        Ok(())
    }

    fn is_free(&self, slot: u16) -> bool {
        slot < DRIVES_MAX
            && self
                .nodes
                .iter()
                .all(|node| node.settings.primary_address.port() != PRIMARY_PORT + slot)
    }

    /// The common keys with the first unused ports from this slot on, and the number of the node there.
    fn next_place(&self, from: u16) -> Result<(Table, u32), Failure> {
        let slot = (from..DRIVES_MAX).find(|slot| self.is_free(*slot)).ok_or_else(|| {
            refusal(FailureKind::Usage, format!("a host has at most {DRIVES_MAX} drives"))
        })?;
        let mut table = self.common.clone();
        for (key, first) in PORTS {
            if let Some(Value::String(address)) = table.get_mut(key)
                && !address.is_empty()
            {
                *address = with_port(host_of(address), first + slot);
            }
        }
        let [primary, replication] = ["primary_address", "replication_address"]
            .map(|key| table.get(key).and_then(Value::as_str).unwrap_or_default());
        addresses::check_free(primary)?;
        addresses::check_free(replication)?;
        let address = addresses::of_member(primary)?;
        let is_own = |number| self.nodes.iter().any(|node| node.number() == number);
        // A host that was installed anew replaces its nodes.
        let former = self
            .listed
            .iter()
            .find(|one| one.primary_address == address.to_string() && !is_own(one.id));
        let is_taken = |number| is_own(number) || self.listed.iter().any(|one| one.id == number);
        Ok((
            table,
            former.map_or_else(|| addresses::free_number(address.ip(), is_taken), |one| one.id),
        ))
    }
}
