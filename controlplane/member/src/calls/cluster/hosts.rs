//! `ReportHost` and `ListHosts`, and what the reports add to nodes, members and health.

use crate::calls::CallStep;
use crate::errors::api_error;
use crate::health::causes::host_of;
use crate::health::inventory;
use crate::{Member, Now, Reply};
use ashlar_controlplane_core::state::ZoneState;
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

/// Adds the name of its host and its drives to a node. The number of a removed node may have gone to another host.
pub(crate) fn describe_node(state: &ZoneState, node: &mut v1::Node) {
    let Some(host) = state.host_record(host_of(&node.primary_address)) else { return };
    let view = |drive: &DriveRecord| {
        let DriveRecord { node, has_own_unit, folder, store, mount_point, device, serial } =
            drive.clone();
        v1::ReportedDrive { node, has_own_unit, folder, store, mount_point, device, serial }
    };
    node.drives = host.drives.iter().filter(|drive| drive.node == node.id).map(view).collect();
    if !node.drives.is_empty() {
        node.host_name.clone_from(&host.name);
    }
}

/// The name that the host of a node has reported.
pub(crate) fn reported_host_name(state: &ZoneState, node: NodeId) -> Option<String> {
    let host = state.host_record(host_of(&state.node(node)?.primary_address))?;
    Some(host.name.clone())
}

impl Member {
    pub(crate) fn list_hosts(
        &mut self,
        now: Now,
        _request: &v1::ListHostsRequest,
    ) -> Result<CallStep, ApiError> {
        let (nodes, members) = (self.view(now).nodes(), self.member_views());
        let hosts = inventory::list(&self.options.zone.to_string(), &nodes, &members);
        Ok(CallStep::Done(Reply::ListHosts(v1::ListHostsResponse { hosts, revision: None })))
    }

    pub(crate) fn report_host(
        &mut self,
        now: Now,
        request: &v1::ReportHostRequest,
    ) -> Result<CallStep, ApiError> {
        check_texts(request)?;
        let mut host = self.record_of(request)?;
        let before = self.state.host_record(&host.id);
        // A member's host that gets nodes, or whose nodes move, has a new id.
        let is_replaced = |other: &&HostRecord| {
            other.id == host.id
                || !self.is_present(now, other)
                || (other.member != 0 && other.member == host.member)
        };
        let (gone, present): (Vec<_>, Vec<_>) = self.state.host_records().partition(is_replaced);
        host.lost_keys = self.keys_lost_with(&gone, &present, &host);
        host.at_millis = before.map_or(0, |before| before.at_millis);
        let is_fresh = !host.is_client() || now.wall_millis.abs_diff(host.at_millis) < DAY_MILLIS;
        let is_done = match before {
            Some(before) => *before == host && is_fresh && self.is_present(now, before),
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
        self.commit_unless_done(now, ZoneAction::RecordHost { host, forgotten }, reply, false)
    }

    /// Checks that the caller may speak for the host, and leaves out the nodes and the member that the zone does not have.
    fn record_of(&self, request: &v1::ReportHostRequest) -> Result<HostRecord, ApiError> {
        let is_there = |drive: &&v1::ReportedDrive| self.is_at(drive.node, &request.address);
        let before = self.state.host_record(&request.address);
        let drives: Vec<_> =
            request.drives.iter().filter(is_there).map(|one| drive_record(one, before)).collect();
        let member = Some(request.member).filter(|id| self.members().addresses.contains_key(id));
        // Without TLS a caller has no name, and every right.
        let may_report =
            request.caller.parse::<Subject>().map_or(true, |caller| match caller.role() {
                Role::Admin | Role::Member => true,
                Role::Node => {
                    let is_caller =
                        |it: &DriveRecord| caller == Subject::node(self.options.zone, it.node);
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
            None if request.caller.is_empty() => format!("client/{}", request.name),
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
        &self,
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
            let in_use = self.state.master_keys_in_use();
            lost.retain(|key| in_use.contains(key.as_str()));
        }
        lost.into_iter().take(MASTER_KEYS_MAX).collect()
    }

    fn is_at(&self, node: u32, address: &str) -> bool {
        let record = self.state.node(NodeId(node));
        record.is_some_and(|record| host_of(&record.primary_address) == address)
    }

    /// Whether the host of a record still belongs to the zone.
    fn is_present(&self, now: Now, host: &HostRecord) -> bool {
        if host.is_client() {
            return now.wall_millis.saturating_sub(host.at_millis) < CLIENT_GONE_AFTER_MILLIS
                && self.state.revoked_at(&host.id) < Some(host.at_millis);
        }
        host.drives.iter().any(|drive| self.is_at(drive.node, &host.id))
            || self.members().addresses.contains_key(&host.member)
    }

    /// The name that the host of a member has reported, or an empty text.
    pub(crate) fn host_name_of(&self, member: u64) -> String {
        let host = self.state.host_records().find(|host| host.member == member);
        host.map(|host| host.name.clone()).unwrap_or_default()
    }

    /// The master keys in use that lie in a file of only one host, or did and no longer do. Of a key that no host has ever
    /// reported, nothing is known.
    pub(crate) fn lone_master_keys(&self, now: Now) -> Vec<v1::LoneMasterKey> {
        let known =
            self.state.host_records().flat_map(|it| it.master_keys.iter().chain(&it.lost_keys));
        let known: BTreeSet<_> = known.map(String::as_str).collect();
        if known.is_empty() {
            return Vec::new();
        }
        let hosts = Vec::from_iter(self.state.host_records().filter(|it| self.is_present(now, it)));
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
            self.state.master_keys_in_use().intersection(&known).copied().filter_map(lone),
        );
        all.sort_by_key(|key| !key.host.is_empty());
        all.truncate(LONE_KEYS_MAX);
        all
    }
}
