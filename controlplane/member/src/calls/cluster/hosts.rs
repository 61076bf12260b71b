//! `ReportHost` and `ListHosts`, and what the reports add to nodes, members and health.

use crate::errors::api_error;
use crate::health::causes::host_of;
use crate::health::inventory;
use crate::methods::Reply;
use crate::step::{CallStep, commit_unless_done};
use crate::time::Now;
use crate::view::View;
use crate::zone::Zone;
use ashlar_controlplane_core::state::command::ZoneAction;
use ashlar_controlplane_core::state::host_reports::{DriveRecord, HostRecord};
use ashlar_proto::master_key::check_fingerprint;
use ashlar_proto::reason::{ApiError, ErrorReason};
use ashlar_proto::v1;
use ashlar_tls::{Role, Subject};
use ashlar_types::NodeId;
use std::collections::{BTreeMap, BTreeSet};

const NAME_BYTES_MAX: usize = 64;
const TEXT_BYTES_MAX: usize = 255;
const DRIVES_MAX: usize = 256;
const MASTER_KEYS_MAX: usize = 16;
/// Most hosts without a node or member that have a record. They get one only if they have a master key.
const CLIENTS_MAX: usize = 1_024;
/// Most master keys that `health` names.
const LONE_KEYS_MAX: usize = 10;
const DAY_MILLIS: u64 = 24 * 3_600_000;
/// A client need not be retired, so its keys count only while it reports. Its record is renewed once a day.
const CLIENT_GONE_AFTER_MILLIS: u64 = 7 * DAY_MILLIS;

/// Remedies put these texts into commands, between backquotes.
fn check_texts(request: &v1::ReportHostRequest) -> Result<(), ApiError> {
    let name = request.name.as_bytes();
    let is_name = name.len() <= NAME_BYTES_MAX
        && name.first().is_some_and(u8::is_ascii_alphanumeric)
        && name.iter().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(byte));
    if !is_name {
        let rule =
            "a host name has 1 to 64 of a-z A-Z 0-9 . _ -, and begins with a letter or a digit";
        return Err(api_error::invalid("name", rule));
    }
    if request.drives.len() > DRIVES_MAX || request.master_keys.len() > MASTER_KEYS_MAX {
        let rule =
            format!("a host reports at most {DRIVES_MAX} drives and {MASTER_KEYS_MAX} master keys");
        return Err(api_error::invalid("drives", rule));
    }
    let texts = request.drives.iter();
    let texts =
        texts.flat_map(|it| [&it.folder, &it.store, &it.mount_point, &it.device, &it.serial]);
    let is_plain = |text: &String| {
        text.len() <= TEXT_BYTES_MAX && !text.contains(|it: char| it.is_control() || it == '`')
    };
    if !texts.chain([&request.key_file]).all(is_plain) {
        let rule =
            "a path or serial number has at most 255 bytes, and no control character or backquote";
        return Err(api_error::invalid("drives", rule));
    }
    request.master_keys.iter().try_for_each(|key| check_fingerprint(key))
}

/// A drive that has died has no device any more, and that is when its serial number is needed.
fn drive_record(drive: &v1::ReportedDrive, before: Option<&HostRecord>) -> DriveRecord {
    let v1::ReportedDrive { node, has_own_unit, folder, store, mount_point, device, serial } =
        drive.clone();
    let mut known = before.into_iter().flat_map(|host| &host.drives);
    let known = known.find(|known| known.folder == folder && device.is_empty());
    let (device, serial) =
        known.map_or((device, serial), |it| (it.device.clone(), it.serial.clone()));
    DriveRecord { node, has_own_unit, folder, store, mount_point, device, serial }
}

pub(crate) fn list_hosts(zone: &Zone, now: Now) -> Result<CallStep, ApiError> {
    let (nodes, members) = (View::new(now, zone).nodes(), zone.member_views());
    let hosts = inventory::list(&zone.options.zone.to_string(), &nodes, &members);
    Ok(CallStep::Done(Reply::ListHosts(v1::ListHostsResponse { hosts, revision: None })))
}

pub(crate) fn report_host(
    zone: &Zone,
    now: Now,
    request: &v1::ReportHostRequest,
) -> Result<CallStep, ApiError> {
    check_texts(request)?;
    let mut host = record_of(zone, request)?;
    let before = zone.state.host_record(&host.id);
    // A member's host that gets nodes, or whose nodes move, has a new id.
    let is_replaced = |other: &&HostRecord| {
        other.id == host.id
            || !is_present(zone, now, other)
            || (other.member != 0 && other.member == host.member)
    };
    let (gone, present): (Vec<_>, Vec<_>) = zone.state.host_records().partition(is_replaced);
    host.lost_keys = keys_lost_with(zone, &gone, &present, &host);
    host.at_millis = before.map_or(0, |before| before.at_millis);
    let is_fresh = !host.is_client() || now.wall_millis.abs_diff(host.at_millis) < DAY_MILLIS;
    let is_done = match before {
        Some(before) => *before == host && is_fresh && is_present(zone, now, before),
        None => host.is_client() && host.master_keys.is_empty(),
    };
    let reply = Reply::ReportHost(v1::ReportHostResponse::default());
    if is_done {
        return Ok(CallStep::Done(reply));
    }
    let clients = present.iter().filter(|other| other.is_client());
    if host.is_client() && clients.count() >= CLIENTS_MAX {
        let why = format!("the zone records the master keys of at most {CLIENTS_MAX} clients");
        return Err(ErrorReason::IncorrectState.error(why));
    }
    let forgotten = gone.into_iter().map(|other| other.id.clone()).collect();
    let host = HostRecord { at_millis: now.wall_millis, ..host };
    commit_unless_done(zone, now, ZoneAction::RecordHost { host, forgotten }, reply, false)
}

/// Checks that the caller may speak for the host, and leaves out the nodes and the member that the zone does not have.
fn record_of(zone: &Zone, request: &v1::ReportHostRequest) -> Result<HostRecord, ApiError> {
    let is_there = |drive: &&v1::ReportedDrive| is_at(zone, drive.node, &request.address);
    let before = zone.state.host_record(&request.address);
    let drives: Vec<_> =
        request.drives.iter().filter(is_there).map(|one| drive_record(one, before)).collect();
    let member = Some(request.member).filter(|id| zone.members().addresses.contains_key(id));
    // Without TLS a caller has no name, and every right.
    let may_report = request.caller.parse::<Subject>().map_or(true, |caller| match caller.role() {
        Role::Admin | Role::Member => true,
        Role::Node => {
            let is_caller = |it: &DriveRecord| caller == Subject::node(zone.options.zone, it.node);
            request.member == 0 && drives.iter().any(is_caller)
        }
        Role::Client | Role::Operator => request.member == 0 && request.drives.is_empty(),
        Role::Viewer => false,
    });
    if !may_report {
        let why = format!("{} may not report that host", request.caller);
        return Err(ErrorReason::PermissionDenied.error(why));
    }
    let id = match member {
        _ if !drives.is_empty() => request.address.clone(),
        Some(member) => format!("member-{member}"),
        None if request.caller.is_empty() => Role::Client.group() + &request.name,
        None => request.caller.clone(),
    };
    Ok(HostRecord {
        id,
        name: request.name.clone(),
        member: member.unwrap_or(0),
        drives,
        master_keys: request.master_keys.clone(),
        key_file: request.key_file.clone(),
        ..Default::default()
    })
}

/// The keys in use that only the records know which a report replaces. Its record inherits them, so that a host that
/// was installed anew or retired cannot take the last copy away in silence.
fn keys_lost_with(
    zone: &Zone,
    gone: &[&HostRecord],
    present: &[&HostRecord],
    new: &HostRecord,
) -> Vec<String> {
    // A host that takes its keys from a command now may still have them.
    let counts = |old: &&&HostRecord| old.id != new.id || !new.key_file.is_empty();
    let known =
        gone.iter().filter(counts).flat_map(|old| old.master_keys.iter().chain(&old.lost_keys));
    let is_held =
        |key: &&String| present.iter().chain([&new]).any(|it| it.master_keys.contains(key));
    let mut lost: BTreeSet<_> = known.filter(|key| !is_held(key)).cloned().collect();
    if !lost.is_empty() {
        let in_use = zone.state.master_keys_in_use();
        lost.retain(|key| in_use.contains(key.as_str()));
    }
    lost.into_iter().take(MASTER_KEYS_MAX).collect()
}

fn is_at(zone: &Zone, node: u32, address: &str) -> bool {
    let record = zone.state.node(NodeId(node));
    record.is_some_and(|record| host_of(&record.primary_address) == address)
}

/// Whether the host of a record still belongs to the zone.
fn is_present(zone: &Zone, now: Now, host: &HostRecord) -> bool {
    if host.is_client() {
        return now.wall_millis.saturating_sub(host.at_millis) < CLIENT_GONE_AFTER_MILLIS
            && zone.state.revoked_at(&host.id) < Some(host.at_millis);
    }
    host.drives.iter().any(|drive| is_at(zone, drive.node, &host.id))
        || zone.members().addresses.contains_key(&host.member)
}

/// The master keys in use that lie in a file of only one host, or did and no longer do. Of a key that no host has ever
/// reported, nothing is known.
pub(crate) fn lone_master_keys(zone: &Zone, now: Now) -> Vec<v1::LoneMasterKey> {
    let known = zone.state.host_records().flat_map(|it| it.master_keys.iter().chain(&it.lost_keys));
    let known: BTreeSet<_> = known.map(String::as_str).collect();
    if known.is_empty() {
        return Vec::new();
    }
    let hosts = Vec::from_iter(zone.state.host_records().filter(|it| is_present(zone, now, it)));
    let is_spare = |host: &&&HostRecord| {
        !host.is_client() && host.master_keys.is_empty() && !host.key_file.is_empty()
    };
    let spare = hosts.iter().find(is_spare);
    let mut holders = BTreeMap::<&str, Vec<&HostRecord>>::new();
    for host in &hosts {
        host.master_keys.iter().for_each(|key| holders.entry(key).or_default().push(host));
    }
    let lone = |key: &str| match holders.get(key).map_or(&[][..], Vec::as_slice) {
        [] => Some(v1::LoneMasterKey { master_key: key.to_owned(), ..Default::default() }),
        [host] if !host.key_file.is_empty() => Some(v1::LoneMasterKey {
            master_key: key.to_owned(),
            host: host.name.clone(),
            key_file: host.key_file.clone(),
            spare_host: spare.map(|it| it.name.clone()).unwrap_or_default(),
            spare_key_file: spare.map(|it| it.key_file.clone()).unwrap_or_default(),
        }),
        _ => None,
    };
    let mut all = Vec::from_iter(
        zone.state.master_keys_in_use().intersection(&known).copied().filter_map(lone),
    );
    all.sort_by_key(|key| !key.host.is_empty());
    all.truncate(LONE_KEYS_MAX);
    all
}
