//! `ashlar drive`: a node for each drive of this host. It neither formats, mounts nor wipes a drive.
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
use ashlar_env::mounts;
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

/// A change of this host's drives. A present one is named by its mount point, device, serial number or node.
#[derive(Clone, Debug)]
pub enum DriveChange {
    /// Starts a node on each.
    Add(Vec<NewDrive>),
    /// Adds the second and removes the first. Without a second, an empty drive is mounted in the first's place.
    Replace(String, Option<NewDrive>),
    /// Drains its node, and removes that.
    Remove(String),
    /// Checks that its node could be drained.
    CheckRemoval(String),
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
    change.as_ref().map(|_| super::pod::refuse_commands()).transpose()?;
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
    let listed = nodes_of(&control, &zone)?;
    files.check_zone(&zone, &members, &listed)?;
    let (is_change, find) = (change.is_some(), |name: &str| find(&files.nodes, &listed, name));
    let (drives, leaving) = match change {
        None => (Vec::new(), None),
        Some(DriveChange::Add(drives)) => (drives, None),
        Some(DriveChange::Replace(old, new)) => match (find(&old)?, new) {
            ((node, Some(store)), None) if node.settings.stores.len() > 1 => {
                check_needs_replacing(node, store, &listed)?;
                replace_one_store(node, store, &control, progress)?;
                (Vec::new(), None)
            }
            ((node, Some(store)), None) => check_needs_replacing(node, store, &listed)
                .and_then(|()| replacement(node, None))?,
            ((node, _), new) => replacement(node, new)?,
        },
        Some(DriveChange::Remove(old)) if is_removed(&old, &files.nodes, &listed) => {
            progress(&format!("{old} is not in use"));
            (Vec::new(), None)
        }
        Some(DriveChange::Remove(old)) => (Vec::new(), Some(whole_node(find(&old)?)?)),
        Some(DriveChange::CheckRemoval(old)) => {
            remove::check(whole_node(find(&old)?)?, &control, progress).map_err(suggest_token)?;
            return list(&control, &zone);
        }
    };
    let is_drained =
        |node: &InstalledNode| listed.iter().any(|seen| node.is(seen) && seen.drain.is_some());
    if !drives.is_empty() && leaving.is_none() && files.nodes.iter().all(is_drained) {
        warn(
            "this host's other drives are drained, but a new drive takes replicas; repeat `ashlar host drain` to prevent that",
        );
    }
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
    if is_change {
        super::report::send(within);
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

pub(super) fn drive_of(store: &Path) -> &Path {
    store.parent().filter(|_| store.ends_with(STORE)).unwrap_or(store)
}

/// Whether the node has a store on this drive, which may be dead.
fn is_on(node: &InstalledNode, drive: &Path) -> bool {
    store_on(node, drive).is_some()
}

fn store_on<'a>(node: &'a InstalledNode, drive: &Path) -> Option<&'a Path> {
    let drive = drive.canonicalize().unwrap_or_else(|_| drive.to_owned());
    node.settings.stores.iter().map(PathBuf::as_path).find(|store| drive_of(store) == drive)
}

/// A node of this host, and its store if the operator has named a drive.
type FoundDrive<'a> = (&'a InstalledNode, Option<&'a Path>);

fn find<'a>(
    nodes: &'a [InstalledNode],
    listed: &[v1::Node],
    name: &str,
) -> Result<FoundDrive<'a>, Failure> {
    if let Some(node) = nodes.iter().find(|node| node.settings.node.to_string() == name) {
        return Ok((node, None));
    }
    let is_own = |seen: &&v1::Node| nodes.iter().any(|node| node.is(seen));
    let has_serial = |drive: &&v1::ReportedDrive| !name.is_empty() && drive.serial == name;
    // A device's name may have passed to another drive since the report.
    let has_device = |drive: &&v1::ReportedDrive| {
        !name.is_empty()
            && drive.device == name
            && mounts::at(drive.mount_point.as_ref()).is_some_and(|it| it.source == Path::new(name))
    };
    let reported = listed.iter().filter(is_own).flat_map(|seen| &seen.drives);
    let place = match Vec::from_iter(reported.filter(|it| has_serial(it) || has_device(it)))[..] {
        [] => Path::new(name),
        [drive] => Path::new(&drive.mount_point),
        _ => {
            return Err(refusal(
                FailureKind::Usage,
                format!("several of its drives are on {name}"),
            )
            .try_next("give the mount point"));
        }
    };
    let on_it = |node: &'a InstalledNode| Some((node, Some(store_on(node, place)?)));
    nodes.iter().find_map(on_it).ok_or_else(|| {
        let missing = refusal(
            FailureKind::NotFound,
            format!("it has no drive {name}; that may be removed already"),
        );
        let has_it = |seen: &&v1::Node| {
            format!("node-{}", seen.id) == name || seen.drives.iter().any(|it| has_serial(&it))
        };
        match listed.iter().find(has_it).filter(|seen| !seen.host_name.is_empty()) {
            Some(seen) => missing
                .only_because(format!("{name} is in another host"))
                .try_next(format!("run this command on {}", seen.host_name)),
            None => missing.try_next(
                "`ashlar drive list` shows each drive with its host; run this command there",
            ),
        }
    })
}

fn whole_node<'a>((node, store): FoundDrive<'a>) -> Result<&'a InstalledNode, Failure> {
    if store.is_some() && node.settings.stores.len() > 1 {
        Err(has_several(node))
    } else {
        Ok(node)
    }
}

/// Whether a removal has left its store on this drive. A mistyped name must not pass for a removed drive.
fn is_removed(drive: &str, nodes: &[InstalledNode], listed: &[v1::Node]) -> bool {
    let is_unlisted = |id: ashlar_types::StoreId| {
        listed.iter().flat_map(|it| &it.stores).all(|it| it.id != id.to_string())
    };
    nodes.iter().all(|node| !is_on(node, drive.as_ref()))
        && ashlar_node::store::id_in(&Path::new(drive).join(STORE)).is_some_and(is_unlisted)
}

/// Refuses a replacement in place that comes too early, or on the wrong host: all hosts may have the same mount points.
fn check_needs_replacing(
    node: &InstalledNode,
    store: &Path,
    listed: &[v1::Node],
) -> Result<(), Failure> {
    let drive = drive_of(store).display();
    if store
        .metadata()
        .is_err_and(|error| error.raw_os_error() == Some(nix::errno::Errno::EIO as i32))
    {
        return Err(refusal(FailureKind::Conflict, format!("the failed file system is still mounted at {drive}"))
            .try_next(format!("run `umount {drive}`, mount the new drive's empty file system there, and repeat this command")));
    }
    let has_failed =
        |seen: &&v1::Node| seen.failed_stores.iter().any(|one| Path::new(&one.folder) == store);
    let works = listed
        .iter()
        .any(|seen| node.is(seen) && seen.state() == v1::NodeState::Up && !has_failed(&seen));
    match listed.iter().find(has_failed).filter(|other| works && !other.host_name.is_empty()) {
        Some(other) => Err(refusal(
            FailureKind::Conflict,
            format!("its drive {drive} works; the one that has failed is in {}", other.host_name),
        )
        .try_next(format!("run this command on {}", other.host_name))),
        None => Ok(()),
    }
}

/// Lets a node with several drives use the empty one that is mounted in the place of one of them.
fn replace_one_store(
    node: &InstalledNode,
    store: &Path,
    control: &ZoneClient,
    progress: &dyn Fn(&str),
) -> Result<(), Failure> {
    let (drive, id) = (drive_of(store), node.settings.node);
    if mounts::at(drive).is_none() {
        let why = format!("nothing is mounted at {}", drive.display());
        return Err(refusal(FailureKind::Usage, why)
            .try_next("mount the drive there, and list it in /etc/fstab"));
    }
    let has_failed =
        |seen: &v1::Node| seen.failed_stores.iter().any(|one| Path::new(&one.folder) == store);
    if node
        .in_zone(control)?
        .is_some_and(|seen| seen.state() == v1::NodeState::Up && !has_failed(&seen))
    {
        warn(&format!("{id} has no fault with {}, which stays in use as it is", drive.display()));
        return Ok(());
    }
    crate::stores::check_access(drive)?;
    crate::stores::give_to(node.service, store)?;
    progress(&format!("restarting {id}"));
    node.service.restart()?;
    super::setup::await_that(
        &format!("{id} uses {}", drive.display()),
        node.service,
        || matches!(node.in_zone(control), Ok(Some(seen)) if seen.state() == v1::NodeState::Up && !has_failed(&seen)),
    )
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
        warn(&format!(
            "nothing is replaced: {} is not empty, and stays in use as it is",
            store.display()
        ));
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
