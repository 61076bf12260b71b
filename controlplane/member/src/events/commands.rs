//! The events of committed commands. They depend only on the command and the state, so all members find the same.

use crate::events::record::event;
use crate::events::reverts::of;
use crate::health::planned::fault_words;
use crate::health::words::{age, counted};
use crate::view::records::throttle_sentence;
use ashlar_controlplane_core::state::apply::CommandEffects;
use ashlar_controlplane_core::state::cells::CellChange;
use ashlar_controlplane_core::state::command::{NodeRecord, ZoneAction, ZoneCommand};
use ashlar_controlplane_core::state::config::ConfigRecord;
use ashlar_controlplane_core::state::crashes::CrashRecord;
use ashlar_controlplane_core::state::drill::FaultRecord;
use ashlar_controlplane_core::state::events::EventRecord;
use ashlar_controlplane_core::state::level::LevelRecord;
use ashlar_controlplane_core::state::network_turn::TurnRecord;
use ashlar_controlplane_core::state::projects::ReservationStep;
use ashlar_controlplane_core::state::settings::SettingChange;
use ashlar_controlplane_core::state::throttle::ThrottleRecord;
use ashlar_controlplane_core::state::trust::TrustChange;
use ashlar_controlplane_core::state::{Key, VolumeRecord, ZoneState};
use ashlar_proto::v1::EventKind as Kind;
use ashlar_tls::RotationStage;
use ashlar_types::texts::MemberEvent;
use ashlar_types::{ByteSize, NodeId};

/// Applies a command, and returns its events too.
pub(super) fn apply(
    state: &mut ZoneState,
    command: &ZoneCommand,
) -> (CommandEffects, Vec<EventRecord>) {
    let action = &command.action;
    let (node, volume) = match action {
        ZoneAction::RegisterNode { node } => (state.node(node.node).cloned(), None),
        ZoneAction::Attach { volume, .. }
        | ZoneAction::Detach { volume, .. }
        | ZoneAction::DeleteVolume { volume, .. }
        | ZoneAction::RecycleVolume { volume, .. }
        | ZoneAction::ModifyVolume { volume, .. }
        | ZoneAction::RenameVolume { volume, .. }
        | ZoneAction::ChangeKey { volume: Some(volume), .. }
        | ZoneAction::Salvage { volume, .. } => (None, state.volume(*volume).cloned()),
        _ => (None, None),
    };
    let effects = state.apply_noting(command, ashlar_env::crash::note_volume);
    let changed_throttles = effects.changed.range(Key::Limit..).filter_map(ThrottleRecord::id_in);
    let mut events: Vec<EventRecord> = changed_throttles.map(|id| of_throttle(id, state)).collect();
    // A zone gets its first level before its key.
    if matches!(action, ZoneAction::RaiseLevel { .. })
        && effects.changed.contains(&LevelRecord::KEY)
        && state.zone_key().is_some()
    {
        events.push(event(
            Kind::UpgradeFinalized,
            format!("the feature level is now {}", state.level()),
        ));
    }
    // A command that is repeated with its token changes only the clock, and what expires by it.
    let is_of_clock = |key: &Key| {
        matches!(key, Key::Clock | Key::Token(_)) || ThrottleRecord::id_in(key).is_some()
    };
    if let ZoneAction::Observe { events: observed } = action {
        events.extend_from_slice(observed);
    } else if effects.answer.is_ok() && !effects.changed.iter().all(is_of_clock) {
        events.extend(match &volume {
            Some(before) => of_volume(action, before, state),
            None => of(action, state).or_else(|| of_zone(action, node.as_ref(), state)),
        });
    }
    (effects, events)
}

fn of_member(member: u64, kind: Kind, what: &str) -> EventRecord {
    event(kind, MemberEvent { member, what }.encode())
}

fn of_throttle(id: &str, state: &ZoneState) -> EventRecord {
    match state.throttles().find(|throttle| throttle.id() == id) {
        Some(throttle) => event(Kind::ThrottleSet, throttle_sentence(&throttle)),
        None => event(Kind::ThrottleEnded, format!("throttle {id} has ended")),
    }
}

fn of_volume(action: &ZoneAction, before: &VolumeRecord, state: &ZoneState) -> Option<EventRecord> {
    let name = if before.name.is_empty() { before.id.to_string() } else { before.name.clone() };
    let client = before.attachment.as_ref().map(|attachment| &attachment.client_name);
    let (kind, text) = match action {
        ZoneAction::Attach { client_name, .. } => {
            let fenced = client
                .map(|client| format!(" by force, which fences {client}"))
                .unwrap_or_default();
            (Kind::Attached, format!("{name} was attached to {client_name}{fenced}"))
        }
        ZoneAction::Detach { force, .. } => (
            Kind::Detached,
            format!(
                "{name} was detached from {}{}",
                client?,
                if *force { " by force" } else { "" }
            ),
        ),
        ZoneAction::ModifyVolume { change, .. } if let Some(class) = &change.class => {
            let class =
                if class.is_empty() { "any class".into() } else { format!("class {class}") };
            let copies = change.copies.unwrap_or(before.copies_wanted.into());
            (
                Kind::VolumeCopies,
                format!(
                    "{name} is to have {} on drives of {class}",
                    counted(copies, "replica", "replicas")
                ),
            )
        }
        ZoneAction::ModifyVolume { change, .. }
            if change.copies.is_some() || change.limits().is_none() =>
        {
            let wanted = state.volume(before.id)?.copies_wanted.into();
            let text = format!(
                "{name} is to have {}",
                counted(state.copies_target(before.id).unwrap_or(wanted), "replica", "replicas")
            );
            change.copies.map(|_| (Kind::VolumeCopies, text))?
        }
        ZoneAction::ModifyVolume { .. } => {
            let limits = limits_in_words(before, state)?;
            (Kind::VolumeLimits, format!("{name} has new limits: {limits}"))
        }
        ZoneAction::RenameVolume { name: new, .. } => {
            (Kind::VolumeRenamed, format!("{name} was renamed to {new}"))
        }
        ZoneAction::ChangeKey { change, .. } => {
            (Kind::VolumeKey, format!("{name} now needs the master key {}", change.master_key))
        }
        ZoneAction::Salvage { by, chunks, .. } => (
            Kind::Salvaged,
            format!(
                "{by} has salvaged {} of the chunks of {name}, which ends its attachment",
                chunks.len()
            ),
        ),
        _deleted => {
            (Kind::Detached, format!("{name} was deleted by force, which fences {}", client?))
        }
    };
    Some(EventRecord {
        volume: before.id.to_string(),
        is_routine: kind != Kind::Salvaged,
        ..event(kind, text)
    })
}

fn limits_in_words(volume: &VolumeRecord, state: &ZoneState) -> Option<String> {
    let limits = state.volume_limits(volume.id)?;
    let shown = |limit, words: String| if limit == 0 { "unlimited".to_owned() } else { words };
    let iops = shown(limits.iops, limits.iops.to_string());
    let bandwidth =
        shown(limits.bytes_per_second, format!("{}/s", ByteSize(limits.bytes_per_second)));
    Some(format!("IOPS {iops}, bandwidth {bandwidth}"))
}

fn of_zone(
    action: &ZoneAction,
    node_before: Option<&NodeRecord>,
    state: &ZoneState,
) -> Option<EventRecord> {
    let of_node = |node: &NodeId, kind, text| EventRecord {
        node: node.0,
        ..event(kind, format!("{node} {text}"))
    };
    Some(match action {
        ZoneAction::RegisterNode { node } => match node_before {
            None => of_node(
                &node.node,
                Kind::NodeAdded,
                format!("has joined at {}", node.primary_address),
            ),
            Some(before) => of_node(&node.node, Kind::NodeChanged, changes(before, node)?),
        },
        ZoneAction::Drain { node, cancel: false, .. } => {
            of_node(node, Kind::NodeDrain, "is being drained".into())
        }
        ZoneAction::Drain { node, .. } => {
            of_node(node, Kind::NodeDrain, "is no longer drained".into())
        }
        ZoneAction::RemoveNode { node, .. } => {
            of_node(node, Kind::NodeRemoved, "was removed".into())
        }
        ZoneAction::AddMember { member, address, .. } => {
            of_member(*member, Kind::MemberAdded, &format!("was added at {address}"))
        }
        ZoneAction::StartMember { member, .. } => {
            of_member(*member, Kind::MemberAdded, "has started")
        }
        ZoneAction::RemoveMember { member, .. } => {
            of_member(*member, Kind::MemberRemoved, "was removed")
        }
        ZoneAction::NoteLost { member, cause, .. } if !cause.is_empty() => {
            let what = format!("cannot take part: {}", state.member(*member)?.lost);
            of_member(*member, Kind::MemberDown, &what)
        }
        ZoneAction::NoteLost { member, .. } => {
            of_member(*member, Kind::MemberUp, "has its store again")
        }
        ZoneAction::Configure { change, .. } => of_setting(change, state)?,
        ZoneAction::SetConfig { change, .. } => of_config(change),
        ZoneAction::ChangeTrust { change } => event(Kind::TrustChanged, of_trust(change)?),
        ZoneAction::StageNetworkChange { next, .. } if state.network_turn() == *next => {
            of_turn(next)
        }
        ZoneAction::RecordCrashes { crashes, .. } => of_crashes(crashes)?,
        ZoneAction::ChangeCells { change } => of_cells(change)?,
        ZoneAction::ChangeFault { fault, .. } if !fault.is_claimed => of_fault(fault),
        ZoneAction::Mute { mute, .. } => {
            let who = if mute.set_by.is_empty() { "an operator" } else { &mute.set_by };
            let why =
                if mute.reason.is_empty() { String::new() } else { format!(" ({})", mute.reason) };
            let text = match mute.expires_millis.saturating_sub(state.clock_millis()) {
                0 => format!("{who} has unmuted {}", mute.code),
                left => format!(
                    "{who} has muted {} for {}{why}",
                    mute.code,
                    age(left.next_multiple_of(1_000))
                ),
            };
            event(Kind::CheckMuted, text)
        }
        _ => return None,
    })
}

fn of_capacity(change: &SettingChange) -> Option<String> {
    if let Some(loss) = change.survival {
        let is_ended = loss == Default::default();
        let words = crate::health::capacity::loss_words(&crate::health::capacity::loss_of(loss));
        return Some(if is_ended {
            "no loss is checked".into()
        } else {
            format!("the zone must survive the loss of {words}")
        });
    }
    let project = change.project.as_ref()?;
    let what = match (project.step(), project.units) {
        (_, None) => {
            let done = if project.quota == Some(Default::default()) { "removed" } else { "set" };
            return Some(format!("the quota of project {} is {done}", project.name));
        }
        (ReservationStep::None, Some(units)) => format!("is set to {units} units"),
        (ReservationStep::Provision, Some(units)) => format!("is provisioned with {units} units"),
        (ReservationStep::Remind, _) => "ends soon".into(),
        (ReservationStep::Expire, _) => "has ended".into(),
    };
    Some(format!("the reservation of project {} {what}", project.name))
}

fn of_setting(change: &SettingChange, state: &ZoneState) -> Option<EventRecord> {
    if let Some(text) = of_capacity(change) {
        return Some(event(Kind::CapacityChanged, text));
    }
    if let Some(one) = &change.maintenance {
        let why = if one.reason.is_empty() { String::new() } else { format!(" ({})", one.reason) };
        let text = match one.expires_millis.saturating_sub(state.clock_millis()) {
            0 => format!("node-{} is no longer in maintenance", one.node),
            left => format!(
                "node-{} is in maintenance for {}{why}",
                one.node,
                age(left.next_multiple_of(1_000))
            ),
        };
        return Some(EventRecord { node: one.node, ..event(Kind::NodeMaintenance, text) });
    }
    let revoked = change.revoke.as_ref().map(|one| format!("{} is revoked", one.name));
    let plain = change.plain.map(|plain| {
        format!(
            "connections without TLS are {}",
            if plain.is_allowed { "allowed" } else { "refused" }
        )
    });
    if let Some(other) = change.other_zone.as_ref().filter(|other| other.is_removed) {
        return Some(event(Kind::MembersMoved, format!("zone {} was removed", other.zone)));
    }
    let (zone, members) = match &change.other_zone {
        Some(other) => (other.zone.clone(), other.members.join(", ")),
        None => (
            state.zone().to_string(),
            change.addresses.values().cloned().collect::<Vec<_>>().join(", "),
        ),
    };
    let moved = (!members.is_empty())
        .then(|| event(Kind::MembersMoved, format!("the members of zone {zone} are at {members}")));
    revoked.or(plain).map(|text| event(Kind::TrustChanged, text)).or(moved)
}

fn of_turn(turn: &TurnRecord) -> EventRecord {
    let text = turn.stopped(0).unwrap_or_else(|| match turn {
        TurnRecord { change: 0, .. } => "network changes may begin again".into(),
        TurnRecord { until_millis: Some(_), host, .. } => {
            format!("{host} has the turn to change its network")
        }
        TurnRecord { host, .. } => format!("{host} has given its turn back"),
    });
    event(Kind::NetworkChange, text)
}

fn of_crashes(crashes: &[CrashRecord]) -> Option<EventRecord> {
    let text = match crashes.first()? {
        CrashRecord { is_released: true, culprit, .. } => {
            format!("an operator has released {culprit}")
        }
        CrashRecord { is_skipped: true, culprit, entry, .. } => {
            format!("log entry {entry} ({culprit}) has crashed every member, and was skipped")
        }
        _ => Vec::from_iter(
            crashes
                .iter()
                .take(3)
                .map(|one| format!("{} has crashed on {}", one.process, one.culprit)),
        )
        .join("; "),
    };
    Some(event(Kind::Poison, text))
}

fn of_cells(change: &CellChange) -> Option<EventRecord> {
    let text = match change.projects.first_key_value().filter(|_| !change.is_copy) {
        Some((project, cell)) => format!("project {project} was placed in cell {cell}"),
        None => format!(
            "zone {} has the cell {}",
            change.zone,
            change.cells.iter().rfind(|it| it.zone != change.zone)?.zone
        ),
    };
    Some(event(Kind::Cells, text))
}

fn of_fault(fault: &FaultRecord) -> EventRecord {
    let verb = if fault.until_millis == 0 { "ended" } else { "ordered" };
    let node = fault.process.strip_prefix("node-").and_then(|id| id.parse().ok()).unwrap_or(0);
    EventRecord {
        node,
        ..event(
            Kind::Drill,
            format!("a drill has {verb} {}", fault_words(&fault.process, fault.kind)),
        )
    }
}

fn of_config(ConfigRecord { key, value, set_by, .. }: &ConfigRecord) -> EventRecord {
    let what =
        value.as_ref().map_or(format!("unset {key}"), |value| format!("set {key} to {value:?}"));
    event(Kind::ConfigChanged, format!("{set_by} has {what}"))
}

fn of_trust(change: &TrustChange) -> Option<String> {
    let authority = change.authority.as_ref().map(|new| match RotationStage::of(new.step) {
        RotationStage::Trusting => "a new authority is trusted",
        RotationStage::Signing => "the new authority signs",
        RotationStage::Done => "the old authority is no longer trusted",
    });
    let revoked = change.revocations.split_first().map(|(first, others)| {
        let others = if others.is_empty() {
            String::new()
        } else {
            format!(" and of {} more", others.len())
        };
        format!("the zone has caught up with the revocation of {}{others}", first.name)
    });
    authority
        .or(change.requires_tls.then_some("connections without TLS are refused"))
        .map(str::to_owned)
        .or(revoked)
}

/// What is new about a node that has registered again.
fn changes(before: &NodeRecord, after: &NodeRecord) -> Option<String> {
    let mut found: Vec<String> =
        (before.start != after.start).then(|| "has restarted".into()).into_iter().collect();
    for (one, other, verb) in [(after, before, "has the new"), (before, after, "no longer has")] {
        let only = one.stores.iter().filter(|store| !other.stores.contains(store));
        found.extend(only.map(|store| format!("{verb} store {store}")));
    }
    for (what, old, new) in [
        ("primary address", &before.primary_address, &after.primary_address),
        ("replication address", &before.replication_address, &after.replication_address),
        ("rack", &before.rack, &after.rack),
    ] {
        found.extend((old != new).then(|| format!("has the {what} {new:?}")));
    }
    (!found.is_empty()).then(|| found.join(", "))
}
