//! `ashlar cluster drive`: a node for each drive of this host. It neither formats, mounts nor wipes a drive.
//!
//! A node's configuration is written last and deleted last, so a repeated command finds what is left to do.

mod add;
mod plan;
mod remove;

use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;

use ashlar_admin::connect::ZoneClient;
use ashlar_admin::internal::warn;
use ashlar_admin::{Failure, FailureKind};
use ashlar_proto::reason::ErrorReason;
use ashlar_proto::v1;
use serde::Serialize;

use super::certificates::Enrolment;
use super::files::{self, HostFiles};
use super::nodes::{InstalledNode, nodes_of};
use super::setup::{HostSetup, members_of};
use super::{HostOptions, refusal};
pub(super) use plan::check_first;

/// The folder of the store on a drive.
const STORE: &str = "store";

/// `[CLASS=]DIR`: the mount point of a drive, and its class.
#[derive(Clone, Debug)]
pub struct NewDrive {
    folder: PathBuf,
    class: Option<String>,
}

impl FromStr for NewDrive {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let labelled = text.split_once('=').filter(|(class, _)| !class.contains('/'));
        match labelled.map_or((None, text), |(class, folder)| (Some(class), folder)) {
            (Some(""), _) | (_, "") => Err("write it as /srv/disk-1 or nvme=/srv/disk-1"),
            (class, folder) => Ok(Self { folder: folder.into(), class: class.map(str::to_owned) }),
        }
    }
}

/// A change of this host's drives. A present one is named by its mount point or its node.
#[derive(Clone, Debug)]
pub enum DriveChange {
    /// Starts a node on each.
    Add(Vec<NewDrive>),
    /// Adds the second and removes the first. Without a second, an empty drive is mounted in the first's place.
    Replace(String, Option<NewDrive>),
    /// Drains its node, and removes that.
    Remove(String),
}

/// A drive of this host.
#[derive(Debug, Serialize)]
#[non_exhaustive]
pub struct HostDrive {
    /// Its mount point.
    pub folder: PathBuf,
    /// The number of its node.
    pub node: u32,
    /// Empty if it has none.
    pub class: String,
    /// `up`, `draining`, `down`, or `unlisted` if the zone does not have its node.
    pub state: &'static str,
    /// Those of its node.
    pub replicas: u32,
    /// The systemd unit of its node.
    pub unit: String,
}

/// Makes a change, if there is one, and returns the drives. `token` lends the rights that a host without a member lacks.
/// A drain that advances has no time limit; `within` limits each call.
///
/// # Errors
/// If a drive does not fit, a replica has no other place, or a step fails.
pub fn change(
    change: Option<DriveChange>,
    token: Option<&str>,
    within: Duration,
    progress: &dyn Fn(&str),
) -> Result<Vec<HostDrive>, Failure> {
    let files = HostFiles::read()?;
    let first = files.nodes.first().ok_or_else(|| {
        refusal(FailureKind::NotFound, "it has no node")
            .try_next("`ashlar cluster join TOKEN --drive DIR`")
    })?;
    let (zone, endpoints) = (first.settings.zone.to_string(), files::endpoints()?.join(","));
    let enrolment = match token {
        Some(token) => Enrolment::by_token(token, within)?.0,
        None => Enrolment::as_before(&endpoints, within)?,
    };
    let members = members_of(&enrolment.control(&endpoints)?, &zone)?;
    let control = enrolment.control(&members.join(","))?;
    files.check_zone(&zone, &members, &nodes_of(&control, &zone)?)?;
    let (drives, leaving) = match change {
        None => (Vec::new(), None),
        Some(DriveChange::Add(drives)) => (drives, None),
        Some(DriveChange::Replace(old, new)) => replacement(find(&files.nodes, &old)?, new)?,
        Some(DriveChange::Remove(old)) => (Vec::new(), Some(find(&files.nodes, &old)?)),
    };
    let own = super::addresses::host_of(&first.address()).to_owned();
    let setup = HostSetup { enrolment, host: &HostOptions { drives, ..Default::default() }, own };
    let added = setup.configure_drives(&control, &zone).map_err(suggest_token)?;
    for node in &added {
        progress(&format!("starting {}", node.settings.node));
        node.service.start()?;
    }
    added.iter().try_for_each(|node| node.await_up(&control))?;
    if let Some(node) = leaving {
        remove::remove(node, &control, progress).map_err(suggest_token)?;
    }
    list(&control, &zone)
}

fn suggest_token(failure: Failure) -> Failure {
    match failure.exact_reason() {
        Some(ErrorReason::PermissionDenied | ErrorReason::Unauthenticated) => failure.try_next(
            "add --token, with the output of `ashlar cluster token` on a host with a member",
        ),
        _ => failure,
    }
}

fn drive_of(store: &Path) -> &Path {
    store.parent().filter(|_| store.ends_with(STORE)).unwrap_or(store)
}

/// Whether the node has a store on this drive, which may be dead.
fn is_on(node: &InstalledNode, drive: &Path) -> bool {
    let drive = drive.canonicalize().unwrap_or_else(|_| drive.to_owned());
    node.settings.stores.iter().any(|store| drive_of(store) == drive)
}

fn find<'a>(nodes: &'a [InstalledNode], name: &str) -> Result<&'a InstalledNode, Failure> {
    let by_number = nodes.iter().find(|node| node.settings.node.to_string() == name);
    match by_number.or_else(|| nodes.iter().find(|node| is_on(node, name.as_ref()))) {
        Some(node) if by_number.is_none() && node.settings.stores.len() > 1 => {
            Err(has_several(node))
        }
        Some(node) => Ok(node),
        None => Err(refusal(
            FailureKind::NotFound,
            format!("it has no drive {name}; that may be removed already"),
        )
        .try_next("`ashlar cluster drive` lists them")),
    }
}

fn has_several(node: &InstalledNode) -> Failure {
    refusal(FailureKind::Conflict, format!("{} has several drives", node.settings.node))
        .try_next("split it: see docs/operate/drives.md")
}

/// The drive to add, and the node to remove afterwards.
fn replacement(
    old: &InstalledNode,
    new: Option<NewDrive>,
) -> Result<(Vec<NewDrive>, Option<&InstalledNode>), Failure> {
    let [store] = &old.settings.stores[..] else { return Err(has_several(old)) };
    let mut new = new.unwrap_or_else(|| NewDrive { folder: drive_of(store).into(), class: None });
    new.class.get_or_insert_with(|| old.settings.class.clone());
    let is_in_place = is_on(old, &new.folder);
    if is_in_place && crate::stores::has_files(store) {
        warn(&format!("{} is not empty, and stays in use as it is", store.display()));
    }
    Ok((vec![new], (!is_in_place).then_some(old)))
}

fn list(control: &ZoneClient, zone: &str) -> Result<Vec<HostDrive>, Failure> {
    let (listed, mut drives) = (nodes_of(control, zone)?, Vec::new());
    for node in InstalledNode::read_all()? {
        let seen = listed.iter().find(|one| node.is(one));
        let state_of = |store: &Path| match seen {
            None => "unlisted",
            Some(seen) if seen.state() != v1::NodeState::Up => "down",
            Some(seen) if seen.failed_stores.iter().any(|one| Path::new(&one.folder) == store) => {
                "down"
            }
            Some(seen) if seen.drain.is_some() => "draining",
            Some(_) => "up",
        };
        drives.extend(node.settings.stores.iter().map(|store| HostDrive {
            folder: drive_of(store).into(),
            node: node.number(),
            class: node.settings.class.clone(),
            state: state_of(store),
            replicas: seen.map_or(0, |seen| seen.replicas),
            unit: node.service.unit(),
        }));
    }
    Ok(drives)
}
