//! `RevertVolume` for snapshots of both kinds, and what the worker of a revert from the repository asks for.
//!
//! The rules are in `controlplane/core/src/state/layers/reverts.rs` and `undos.rs`.

use crate::calls::capacity::overcommit::check_room_to_freeze;
use crate::calls::operations::ids::{find_operation, operation_id};
use crate::calls::operations::steering::check_operation_start;
use crate::errors::api_error;
use crate::layers::snapshots::{begin_attempt, check_attempt, find_local};
use crate::methods::{Reply, TokenNumber};
use crate::step::{CallStep, commit_unless_done, layer_error, token};
use crate::time::Now;
use crate::view::snapshots::shown_local;
use crate::zone::Zone;
use ashlar_controlplane_core::plan::layers::LayerAttempt;
use ashlar_controlplane_core::state::apply::CommandResult;
use ashlar_controlplane_core::state::command::{TokenUse, ZoneAction};
use ashlar_controlplane_core::state::layers::reverts::{RevertChange, RevertEvent, RevertStart};
use ashlar_controlplane_core::state::layers::{LayerChange, LayerRecord};
use ashlar_controlplane_core::state::operation::kinds::VOLUME_REVERT;
use ashlar_proto::reason::{ApiError, ErrorReason};
use ashlar_proto::v1;
use ashlar_types::VolumeId;
use ashlar_types::level::Feature;
use prost::Message;

/// Whether this is the id of a snapshot that the volume may have in the repository.
fn is_snapshot_of(snapshot: &str, volume: VolumeId) -> bool {
    let parts = snapshot.strip_prefix("snap-").and_then(|rest| rest.rsplit_once('-'));
    parts.is_some_and(|(of_volume, tag)| {
        format!("vol-{of_volume}") == volume.to_string()
            && tag.len() == 8
            && tag.bytes().all(|digit| digit.is_ascii_hexdigit())
    })
}

pub(crate) fn revert_volume(
    zone: &Zone,
    now: Now,
    request: &v1::RevertVolumeRequest,
) -> Result<CallStep, ApiError> {
    let token =
        token(&request.client_token, TokenNumber::RevertVolume, &[&request.encode_to_vec()])?;
    let (id, is_local) = (zone.find(&request.volume)?.id, request.repository_snapshot.is_empty());
    if let Some(answer) = zone.replayed(token.as_ref())? {
        return Ok(CallStep::Done(Reply::RevertVolume(reverted(zone, id, is_local, &answer))));
    }
    if is_local && request.no_undo {
        return Err(api_error::invalid(
            "no_undo",
            "a revert to a local snapshot copies nothing, and always saves an undo",
        ));
    }
    if !is_local {
        return revert_from_repository(zone, now, id, request, token);
    }
    let revert_to = Some(find_local(zone, id, &request.snapshot)?.number);
    check_detached(zone, id)?;
    let is_locked_by_command = zone.state.is_reverted_by_command(id)
        && !zone.state.level().allows(Feature::RevertOperations);
    if zone.state.active_revert(id).is_some() || is_locked_by_command {
        zone.state.check_no_repository_revert(id).map_err(layer_error)?;
    }
    let ends_revert = zone.state.repository_revert(id).map(|stopped| stopped.operation);
    let change = LayerChange { revert_to, ends_revert, ..undo_change(zone, id) };
    let mut attempt = LayerAttempt { token, volumes: vec![id], change };
    let begin = check_attempt(zone, now, &mut attempt)?;
    check_room_for_another_undo(zone, now, id, &attempt.change)?;
    begin_revert_attempt(zone, begin, attempt, request.dry_run)
}

fn check_detached(zone: &Zone, id: VolumeId) -> Result<(), ApiError> {
    let client = zone.state.volume(id).and_then(|volume| volume.attachment.as_ref());
    match client.filter(|_| !zone.state.is_reverted_by_command(id)) {
        Some(client) => Err(ErrorReason::VolumeInUse.error(format!(
            "the volume is attached to {:?}; detach it first: on that host, stop what uses it, and run `ashlar umount \
             FOLDER` if it is mounted, and `ashlar detach {id}`. Stop any `ashlar standby` for it too",
            client.client_name
        ))),
        None => Ok(()),
    }
}

/// The change that saves the volume's next undo.
fn undo_change(zone: &Zone, id: VolumeId) -> LayerChange {
    let is_undo = zone.state.level().allows(Feature::RevertOperations);
    LayerChange {
        name: zone.state.layers(id).cloned().unwrap_or_default().next_undo_name(),
        is_undo,
        is_listed: is_undo.then(|| zone.state.needs_undo(id)),
        ..Default::default()
    }
}

/// A local revert may be the way out of an accident, so it needs room only if it adds to earlier undos.
fn check_room_for_another_undo(
    zone: &Zone,
    now: Now,
    id: VolumeId,
    change: &LayerChange,
) -> Result<(), ApiError> {
    let adds_one = |layers: &&LayerRecord| {
        layers.lists_snapshot_of(change) && layers.undos_replaced_by(change).is_empty()
    };
    let mut listed =
        zone.state.layers(id).filter(adds_one).into_iter().flat_map(|layers| &layers.snapshots);
    let Some(undo) = listed
        .find(|snapshot| snapshot.looks_like_undo() && Some(snapshot.number) != change.revert_to)
    else {
        return Ok(());
    };
    check_room_to_freeze(zone, now, &[id]).map_err(|mut error| {
        error.message +=
            &format!("; the revert needs no room once {} and other undos are deleted", undo.name);
        error
    })
}

fn revert_from_repository(
    zone: &Zone,
    now: Now,
    id: VolumeId,
    request: &v1::RevertVolumeRequest,
    token: Option<TokenUse>,
) -> Result<CallStep, ApiError> {
    let start = revert_start(zone, id, request)?;
    let running = zone.state.active_revert(id).filter(|operation| operation.ending.is_none());
    if let Some(same) = running.filter(|operation| operation.parameters == start.parameters) {
        let answer = CommandResult::Operation { number: same.number };
        return Ok(CallStep::Done(Reply::RevertVolume(reverted(zone, id, false, &answer))));
    }
    let operate = ZoneAction::Operate { token: None, change: start.operation() };
    check_operation_start(zone, now, VOLUME_REVERT, &operate)?;
    check_detached(zone, id)?;
    zone.state.check_revert_start(id, &start).map_err(layer_error)?;
    // A half reverted volume keeps the undo of its first revert.
    if request.no_undo || !zone.state.needs_undo(id) {
        let change = RevertChange { start: Some(start), ..RevertChange::of(RevertEvent::Begin, 0) };
        let reply = move |zone: &Zone, answer: &CommandResult| {
            Reply::RevertVolume(reverted(zone, id, false, answer))
        };
        return Ok(match request.dry_run {
            true => CallStep::Done(reply(zone, &CommandResult::Done {})),
            false => CallStep::commit(
                ZoneAction::ChangeRevert { token, volume: id, change },
                move |zone, _, answer| reply(zone, &answer),
            ),
        });
    }
    let change = LayerChange { starts_revert: Some(start), ..undo_change(zone, id) };
    let mut attempt = LayerAttempt { token, volumes: vec![id], change };
    let checked = check_attempt(zone, now, &mut attempt);
    let begin = checked.and_then(|begin| check_room_to_freeze(zone, now, &[id]).map(|()| begin));
    let begin = begin.map_err(|mut error| {
        if error.code() != tonic::Code::Unavailable {
            error.message = format!(
                "the revert cannot save what the volume holds as an undo: {}. With --no-undo it goes on without one",
                error.message
            );
        }
        error
    })?;
    begin_revert_attempt(zone, begin, attempt, request.dry_run)
}

fn revert_start(
    zone: &Zone,
    id: VolumeId,
    request: &v1::RevertVolumeRequest,
) -> Result<RevertStart, ApiError> {
    let source = request.repository_snapshot.clone();
    if !request.snapshot.is_empty() {
        return Err(api_error::invalid(
            "snapshot",
            "leave it empty if `repository_snapshot` is given",
        ));
    }
    if !is_snapshot_of(&source, id) {
        return Err(api_error::invalid(
            "repository_snapshot",
            format!("the id of a snapshot of {id}"),
        ));
    }
    // The operation would wait for ever, and keep the volume from its clients.
    if !zone.members().settings().contains_key("snapshots.repository") {
        let why = "the volume's zone has no repository: run `ashlar config set snapshots.repository LOCATION`";
        return Err(ErrorReason::NoRepository.error(why).with("configured", "false"));
    }
    let volume = zone.find(&request.volume)?;
    let name = if volume.name.is_empty() { id.to_string() } else { volume.name.clone() };
    let parameters = v1::RevertVolumeRequest {
        volume: id.to_string(),
        repository_snapshot: source.clone(),
        ..Default::default()
    };
    Ok(RevertStart {
        subject: format!("{name} from {source}"),
        source,
        parameters: parameters.encode_to_vec(),
        generation: volume.generation.0,
    })
}

fn begin_revert_attempt(
    zone: &Zone,
    begin: ZoneAction,
    attempt: LayerAttempt,
    dry_run: bool,
) -> Result<CallStep, ApiError> {
    if !dry_run {
        return begin_attempt(zone, begin, attempt);
    }
    let (id, change) = (only_volume(&attempt), &attempt.change);
    let saves_undo = zone.state.needs_undo(id);
    let new = v1::Snapshot {
        name: change.name.clone(),
        local: true,
        undo: change.is_undo,
        ..Default::default()
    };
    Ok(CallStep::Done(Reply::RevertVolume(v1::RevertVolumeResponse {
        undo: if saves_undo { Some(new) } else { undo_of_unfinished_revert(zone, id) },
        deleted_undos: deleted_undos(zone, id, change),
        ..Default::default()
    })))
}

/// Records the attempt of a revert, once all chunks have answered.
pub(super) fn commit_revert(zone: &Zone, attempt: LayerAttempt) -> CallStep {
    let (id, change) = (only_volume(&attempt), &attempt.change);
    // Only the roll-back that a worker asks for is no undo at feature level 5.
    if change.ends_revert.is_some() && !change.is_undo {
        return CallStep::commit(attempt.commit(), |_, _, _| Reply::EndRevert(Default::default()));
    }
    let (is_local, deleted_undos) = (change.revert_to.is_some(), deleted_undos(zone, id, change));
    let inherited = undo_of_unfinished_revert(zone, id);
    CallStep::commit(attempt.commit(), move |zone, _, answer| {
        let reply = reverted(zone, id, is_local, &answer);
        Reply::RevertVolume(v1::RevertVolumeResponse {
            undo: reply.undo.or(inherited),
            deleted_undos,
            ..reply
        })
    })
}

fn deleted_undos(zone: &Zone, id: VolumeId, change: &LayerChange) -> Vec<v1::Snapshot> {
    let replaced =
        zone.state.layers(id).into_iter().flat_map(|layers| layers.undos_replaced_by(change));
    replaced.filter_map(|undo| listed_local(zone, id, undo.number)).collect()
}

fn listed_local(zone: &Zone, id: VolumeId, number: u64) -> Option<v1::Snapshot> {
    Some(shown_local(zone, zone.state.volume(id)?, zone.state.layers(id)?.numbered(number).ok()?))
}

fn undo_of_unfinished_revert(zone: &Zone, id: VolumeId) -> Option<v1::Snapshot> {
    listed_local(zone, id, zone.state.repository_revert(id)?.undo?)
}

/// The answer of a local revert has the number of its undo, and that of the other kind the number of its operation.
fn reverted(
    zone: &Zone,
    id: VolumeId,
    is_local: bool,
    answer: &CommandResult,
) -> v1::RevertVolumeResponse {
    let (undo, operation) = match *answer {
        CommandResult::Operation { number } if is_local => {
            (listed_local(zone, id, number), String::new())
        }
        CommandResult::Operation { number } => {
            (undo_of_unfinished_revert(zone, id), operation_id(zone, number))
        }
        _ => (undo_of_unfinished_revert(zone, id), String::new()),
    };
    v1::RevertVolumeResponse { undo, operation, ..Default::default() }
}

pub(crate) fn end_revert(
    zone: &Zone,
    now: Now,
    request: &v1::EndRevertRequest,
) -> Result<CallStep, ApiError> {
    let (reply, number) =
        (Reply::EndRevert(Default::default()), find_operation(zone, &request.operation)?.number);
    let id =
        request.volume.parse().map_err(|_| api_error::invalid("volume", "the id of a volume"))?;
    let change = match (request.outcome(), zone.state.revert_of(id, number)) {
        (v1::RevertOutcome::Unspecified, _) => {
            return Err(api_error::invalid("outcome", "it is required"));
        }
        _ if zone.state.layers(id).is_some_and(|layers| layers.finished_revert == number) => {
            return Ok(CallStep::Done(reply));
        }
        (v1::RevertOutcome::Written, _) => RevertChange {
            generation: request.generation,
            ..RevertChange::of(RevertEvent::Finish, number)
        },
        (v1::RevertOutcome::GivenUp, _) if zone.state.has_outdated_revert(id) => {
            return Ok(CallStep::Done(reply));
        }
        (v1::RevertOutcome::GivenUp, Ok(revert)) if !revert.has_written => {
            RevertChange::of(RevertEvent::Abandon, number)
        }
        (v1::RevertOutcome::GivenUp, Ok(revert))
            if revert.undo.is_some() && zone.state.recycled(id).is_none() =>
        {
            let change = LayerChange {
                revert_to: revert.undo,
                ends_revert: Some(number),
                ..Default::default()
            };
            let mut attempt = LayerAttempt { token: None, volumes: vec![id], change };
            let begin = check_attempt(zone, now, &mut attempt)?;
            return begin_attempt(zone, begin, attempt);
        }
        (v1::RevertOutcome::GivenUp, _) => return Ok(CallStep::Done(reply)),
    };
    commit_unless_done(
        zone,
        now,
        ZoneAction::ChangeRevert { token: None, volume: id, change },
        reply,
        false,
    )
}

fn only_volume(attempt: &LayerAttempt) -> VolumeId {
    match *attempt.volumes.as_slice() {
        [id] => id,
        _ => unreachable!("a revert has one volume"),
    }
}
