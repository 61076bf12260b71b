//! `GetConfig` and `SetConfig`. A member uses the zone's value, or else that of its file, or else the default.

use crate::calls::capacity::overcommit::check_overcommit_change;
use crate::calls::capacity::usage::CapacityWatch;
use crate::calls::operations::shown::operation_summary;
use crate::calls::volumes::parameters::COPIES_MAX;
use crate::errors::api_error;
use crate::methods::{Reply, TokenNumber};
use crate::step::{CallStep, commit_unless_done, token};
use crate::text::check_lines;
use crate::time::Now;
use crate::zone::Zone;
use crate::zone::config::{HEADROOM, PEERS, ProcessConfig};
use ashlar_controlplane_core::place::headroom::{HEADROOM_PERCENT, HEADROOM_PERCENT_MAX};
use ashlar_controlplane_core::state::command::ZoneAction;
use ashlar_controlplane_core::state::config::ConfigRecord;
use ashlar_controlplane_core::state::degraded::{
    DEFAULT_COPIES, DEFAULT_COPIES_KEY, INITIAL_COPIES_MIN, INITIAL_COPIES_MIN_KEY,
};
use ashlar_controlplane_core::state::drill::FAULT_SECONDS_MAX;
use ashlar_controlplane_core::state::operation::kinds::KINDS;
use ashlar_controlplane_core::state::sharing::{PEERS_PER_NODE_MAX, PEERS_PER_NODE_MIN};
use ashlar_proto::reason::{ApiError, ErrorReason};
use ashlar_proto::v1;
use ashlar_types::level::Feature;
use ashlar_types::overcommit::{OVERCOMMIT_KEY, WRITE_LIMIT_KEY, WRITE_LIMIT_PERCENT};
use prost::Message;
use std::collections::BTreeSet;
use std::net::SocketAddr;

/// Upper limit for the configured peers per node, which bounds beat traffic.
pub const PEERS_CONFIGURED_MAX: usize = 1_024;
const VALUE_BYTES_MAX: usize = 1_024;
const KEYS_MAX: usize = 64;
const REPOSITORY: &str = "snapshots.repository";
/// A name follows it.
const COPY_TO: &str = "snapshots.copy_to.";

#[derive(Clone, Copy)]
enum ValueKind {
    /// With its default.
    Listener(&'static str),
    Number {
        default: u64,
        least: u64,
        most: u64,
    },
    Location,
}

const KEYS: [(&str, ValueKind); 13] = [
    (
        DEFAULT_COPIES_KEY,
        ValueKind::Number { default: DEFAULT_COPIES as u64, least: 1, most: COPIES_MAX as u64 },
    ),
    (
        INITIAL_COPIES_MIN_KEY,
        ValueKind::Number { default: INITIAL_COPIES_MIN as u64, least: 1, most: COPIES_MAX as u64 },
    ),
    (OVERCOMMIT_KEY, ValueKind::Number { default: 100, least: 100, most: 2_000 }),
    (
        WRITE_LIMIT_KEY,
        ValueKind::Number { default: WRITE_LIMIT_PERCENT, least: WRITE_LIMIT_PERCENT, most: 99 },
    ),
    (FAULT_SECONDS_MAX, ValueKind::Number { default: 0, least: 0, most: 600 }),
    ("node.compress_cpu_percent", ValueKind::Number { default: 25, least: 0, most: 90 }),
    ("member.http_listen", ValueKind::Listener("127.0.0.1:7180")),
    ("node.http_listen", ValueKind::Listener("127.0.0.1:7080")),
    (
        HEADROOM,
        ValueKind::Number {
            default: HEADROOM_PERCENT as u64,
            least: 0,
            most: HEADROOM_PERCENT_MAX as u64,
        },
    ),
    (
        PEERS,
        ValueKind::Number {
            default: PEERS_PER_NODE_MAX as u64,
            least: PEERS_PER_NODE_MIN as u64,
            most: PEERS_CONFIGURED_MAX as u64,
        },
    ),
    (
        "snapshots.protective_per_hour",
        ValueKind::Number { default: 60, least: 0, most: u32::MAX as u64 },
    ),
    (
        "snapshots.recycle_hours",
        ValueKind::Number { default: 168, least: 0, most: u32::MAX as u64 },
    ),
    (REPOSITORY, ValueKind::Location),
];

fn keys() -> impl Iterator<Item = (&'static str, ValueKind)> {
    let ages = KINDS.iter().map(|kind| kind.age_max);
    KEYS.into_iter().chain(ages.map(|(key, default)| {
        (key, ValueKind::Number { default, least: 0, most: u32::MAX.into() })
    }))
}

fn kind_of(key: &str) -> Option<ValueKind> {
    let is_name = |name: &str| {
        (1..=64).contains(&name.len())
            && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-".contains(&byte))
    };
    let listed = keys().find(|(known, _)| *known == key).map(|(_, kind)| kind);
    listed.or(key.strip_prefix(COPY_TO).is_some_and(is_name).then_some(ValueKind::Location))
}

/// Hides a URL that may hold a password.
fn without_secret(value: &str) -> &str {
    if value.contains("://") && value.contains('@') { "(hidden)" } else { value }
}

/// Whether the member of this worker is known to have no repository, and so has ended it.
pub(crate) fn has_ended_worker(zone: &Zone, worker: &str) -> bool {
    let file = worker.strip_prefix("member-").and_then(|id| zone.file_of(&id.parse().ok()?));
    let last = zone.state.config_history().rfind(|one| one.key == REPOSITORY);
    last.is_some_and(|last| last.value.is_none())
        && file.is_some_and(|file| !file.contains_key(REPOSITORY))
}

fn has_port_of(zone: &Zone, listener: &str) -> bool {
    let port = |address: &str| address.rsplit_once(':')?.1.parse::<u16>().ok();
    let (members, nodes) = (zone.members().addresses, zone.state.nodes());
    let mut all = nodes
        .flat_map(|one| [&one.primary_address, &one.replication_address])
        .chain(members.values());
    port(listener).is_some_and(|wanted| all.any(|address| port(address) == Some(wanted)))
}

/// A restoring volume would hang without its snapshot. If the repository fails, another location may be the remedy.
fn check_repository_change(zone: &Zone, now: Now, value: Option<&String>) -> Result<(), ApiError> {
    let is_same = value.or(zone.process_config().file.get(REPOSITORY))
        == zone.members().settings().get(REPOSITORY);
    let works =
        || operation_summary(zone, now).workers.iter().all(|worker| worker.error.is_empty());
    let restore =
        zone.state.operations().find(|one| one.kind == "volume-restore" && one.is_active());
    match restore.filter(|_| !is_same && zone.members().settings().contains_key(REPOSITORY) && works()) {
        Some(_) => Err(ErrorReason::IncorrectState.error("a restore still reads from the repository: wait until `ashlar operation list` has none")),
        None => Ok(()),
    }
}

/// The value as it is stored. The error never repeats it, because it may hold a secret.
fn checked_value(zone: &Zone, kind: ValueKind, value: &str) -> Result<String, String> {
    if value.len() > VALUE_BYTES_MAX || value.contains(char::is_control) {
        return Err(format!("one line of at most {VALUE_BYTES_MAX} bytes"));
    }
    let ProcessConfig { check_location, check_listener, .. } = *zone.process_config();
    let is_on_every_host =
        |at: SocketAddr| at.port() != 0 && (at.ip().is_loopback() || at.ip().is_unspecified());
    let is_port = |port: &str| port.parse::<std::num::NonZeroU16>().is_ok();
    let check = match kind {
        ValueKind::Number { least, most, .. } => {
            let number = value.parse::<u64>().ok().filter(|number| (least..=most).contains(number));
            return number
                .map(|number| number.to_string())
                .ok_or(format!("a whole number from {least} to {most}"));
        }
        ValueKind::Location if without_secret(value) != value => {
            return Err("a location holds no password: name a file with credentials=FILE".into());
        }
        ValueKind::Listener(_) if has_port_of(zone, value) => {
            return Err(
                "members or nodes have that port, and could lose it when they restart".into()
            );
        }
        ValueKind::Location => check_location,
        ValueKind::Listener(_)
            if value.is_empty() || value.strip_prefix(':').is_some_and(is_port) =>
        {
            None
        }
        ValueKind::Listener(_) if value.parse().is_ok_and(is_on_every_host) => check_listener,
        ValueKind::Listener(_) => {
            return Err("`:PORT` for each process's own address, a wildcard or loopback address with a port, or nothing".into());
        }
    };
    check.map_or(Ok(()), |check| check(value)).map(|()| value.to_owned())
}

pub(crate) fn set_config(
    zone: &Zone,
    capacity_watch: &CapacityWatch,
    now: Now,
    request: &v1::SetConfigRequest,
) -> Result<CallStep, ApiError> {
    let v1::SetConfigRequest { key, value, set_by, client_token, dry_run, .. } = request.clone();
    let token = token(&client_token, TokenNumber::SetConfig, &[&request.encode_to_vec()])?;
    let is_repeated = zone.replayed(token.as_ref())?.is_some();
    let kind = kind_of(&key).ok_or_else(|| {
        api_error::invalid(
            "key",
            format!(
                "one of {}, {COPY_TO}NAME",
                Vec::from_iter(keys().map(|(key, _)| key)).join(", ")
            ),
        )
    })?;
    let value = value.map(|value| checked_value(zone, kind, &value)).transpose();
    let value = value.map_err(|why| api_error::invalid("value", why))?;
    check_lines([("key", &key), ("set_by", &set_by)])?;
    if value.is_some()
        && zone.state.zone_config().keys().filter(|other| **other != key).count() >= KEYS_MAX
    {
        return Err(api_error::invalid("key", format!("a zone has at most {KEYS_MAX} settings")));
    }
    if [DEFAULT_COPIES_KEY, INITIAL_COPIES_MIN_KEY].contains(&key.as_str()) && value.is_some() {
        zone.check_feature(Feature::DegradedCreation)?;
    }
    if key == REPOSITORY && !is_repeated {
        check_repository_change(zone, now, value.as_ref())?;
    }
    if key == OVERCOMMIT_KEY && !is_repeated {
        check_overcommit_change(
            zone,
            capacity_watch,
            now,
            value.as_ref().is_some_and(|value| value != "100"),
        )?;
    }
    let change = ConfigRecord { key, value, set_by, ..Default::default() };
    let reply = Reply::SetConfig(Default::default());
    commit_unless_done(
        zone,
        now,
        ZoneAction::SetConfig { token, change },
        reply,
        dry_run || is_repeated,
    )
}

/// The keys that the zone or a file has, and `with_unset` all others.
pub(crate) fn shown_settings(zone: &Zone, with_unset: bool) -> Vec<v1::ConfigSetting> {
    let members = zone.members();
    let files: Vec<_> =
        members.addresses.keys().filter_map(|id| Some((*id, zone.file_of(id)?))).collect();
    let set = members.config.keys().chain(files.iter().flat_map(|(_, file)| file.keys()));
    let unset = keys().map(|(key, _)| key).filter(|_| with_unset);
    let setting = |key: &str| v1::ConfigSetting {
        key: key.to_owned(),
        value: members.config.get(key).cloned(),
        default_value: match kind_of(key) {
            Some(ValueKind::Listener(default)) => default.to_owned(),
            Some(ValueKind::Number { default, .. }) => default.to_string(),
            Some(ValueKind::Location) | None => String::new(),
        },
        files: Vec::from_iter(files.iter().map(|(member, file)| v1::ConfigFileValue {
            member: *member,
            value: file.get(key).map(|value| without_secret(value).to_owned()),
        })),
    };
    set.map(String::as_str).chain(unset).collect::<BTreeSet<_>>().into_iter().map(setting).collect()
}

pub(crate) fn get_config(zone: &Zone) -> Result<CallStep, ApiError> {
    let shown = |ConfigRecord { key, value, set_by, previous, at_millis, .. }| v1::ConfigChange {
        at_unix_millis: at_millis,
        key,
        value,
        previous,
        set_by,
    };
    let history = zone.state.config_history().cloned().map(shown).collect();
    let reply =
        v1::GetConfigResponse { settings: shown_settings(zone, true), history, revision: None };
    Ok(CallStep::Done(Reply::GetConfig(reply)))
}
