//! Attachments: a volume's writer, and concurrent readers.
//!
//! An attach call is answered once nodes have adopted the new generation: from then on, no earlier client can write.

use crate::calls::capacity::overcommit::check_room_to_flatten;
use crate::calls::capacity::usage::CapacityWatch;
use crate::calls::volumes::attach_layers::{
    attach_for_revert, attach_link, check_link_role, note_new_reader,
};
use crate::calls::volumes::readers::HeardReaders;
use crate::calls::volumes::restore::check_restore_role;
use crate::calls::volumes::tokens::token_for;
use crate::errors::{self, api_error};
use crate::ids::CallId;
use crate::messages::MemberOutput;
use crate::methods::{Reply, TokenNumber};
use crate::step::{CallStep, refuse, token, volume_of};
use crate::time::Now;
use crate::view::View;
use crate::view::maps::{MemberReply, ReplyRest};
use crate::zone::Zone;
use crate::zone::leadership::leading;
use crate::zone::proposals::{AfterCommit, CommitWaiter};
use ashlar_controlplane_core::state::VolumeRecord;
use ashlar_controlplane_core::state::apply::{CommandRefusal, CommandResult};
use ashlar_controlplane_core::state::command::ZoneAction;
use ashlar_proto::reason::{ApiError, ErrorReason};
use ashlar_proto::token::Rights;
use ashlar_proto::v1;
use ashlar_types::{Generation, Time};

/// Longest name of a client, in bytes.
pub(super) const CLIENT_NAME_BYTES_MAX: usize = 128;

pub(crate) fn attach_volume(
    zone: &Zone,
    capacity_watch: &CapacityWatch,
    heard_readers: &mut HeardReaders,
    now: Now,
    request: &v1::AttachVolumeRequest,
) -> Result<CallStep, ApiError> {
    if request.read_only {
        let reply = attach_reader(zone, capacity_watch, now, request)?;
        note_new_reader(zone, heard_readers, now, request);
        return Ok(CallStep::DoneInPart(reply));
    }
    let name = &request.client_name;
    // A client that died before the reply retries from another process, perhaps with `force`. That is the same
    // attachment.
    let token =
        token(&request.client_token, TokenNumber::AttachVolume, &[request.volume.as_bytes()])?;
    let stated = stated(request)?;
    if let Some(answer) = zone.replayed(token.as_ref())? {
        let volume = volume_of(answer);
        if request.restore_role() == v1::RestoreRole::Unspecified {
            check_restore_role(zone, &volume, v1::RestoreRole::Unspecified)?;
        }
        return Ok(match stated {
            Some(by) => CallStep::Commit(fenced(&volume, by), AfterCommit::Adoption),
            None => CallStep::AwaitAdoption(volume),
        });
    }
    if name.is_empty() || name.len() > CLIENT_NAME_BYTES_MAX {
        let problem = format!("must be 1 to {CLIENT_NAME_BYTES_MAX} bytes");
        return Err(api_error::invalid("client_name", problem));
    }
    let volume = zone.find(&request.volume)?;
    if !request.revert_operation.is_empty() {
        return attach_for_revert(zone, heard_readers, now, volume, request, token);
    }
    check_restore_role(zone, volume, request.restore_role())?;
    zone.check_record(volume)?;
    check_link_role(zone, volume, request)?;
    check_key(zone, volume, request)?;
    if let Some(attachment) = volume.attachment.as_ref().filter(|_| !request.force) {
        return Err(attached(volume, &attachment.client_name));
    }
    if request.dry_run {
        let reply = v1::AttachVolumeResponse { dry_run: true, ..Default::default() };
        return Ok(CallStep::DoneInPart(with_map(zone, now, volume, reply)));
    }
    let (volume, client_name, force) = (volume.id, name.clone(), request.force);
    if request.restore_role() == v1::RestoreRole::Filler {
        let action = ZoneAction::AttachFiller { token, volume };
        return Ok(CallStep::Commit(action, AfterCommit::Adoption));
    }
    let after = stated.map_or(AfterCommit::Adoption, AfterCommit::FenceStatement);
    Ok(CallStep::Commit(ZoneAction::Attach { token, volume, client_name, force }, after))
}

/// A reader (docs/internals/decisions/0021) gets the map and a read-only token. Nothing is committed.
fn attach_reader(
    zone: &Zone,
    capacity_watch: &CapacityWatch,
    now: Now,
    request: &v1::AttachVolumeRequest,
) -> Result<MemberReply, ApiError> {
    if request.force || request.old_client_fenced {
        let problem = "a reader does not take over the volume from another client; omit force \
                       and old_client_fenced";
        return Err(api_error::invalid("read_only", problem));
    }
    if let (role @ (v1::LinkRole::Base | v1::LinkRole::Filler), false) =
        (request.link_role(), request.dry_run)
    {
        return attach_link(zone, now, &request.volume, role);
    }
    let volume = zone.find(&request.volume)?;
    if request.link_role() == v1::LinkRole::Filler {
        check_room_to_flatten(zone, capacity_watch, now, volume.id)?;
        return Ok(Reply::AttachVolume(Default::default()).into());
    }
    check_restore_role(zone, volume, v1::RestoreRole::Unspecified)?;
    zone.check_record(volume)?;
    check_link_role(zone, volume, request)?;
    check_key(zone, volume, request)?;
    let right = (Generation::READER, Rights::Read);
    // Nodes admit no client before the zone has its key.
    let token = token_for(zone, now, volume, right).ok_or_else(api_error::just_elected)?;
    let token = if request.dry_run { Vec::new() } else { token };
    let reply = v1::AttachVolumeResponse {
        token,
        dry_run: request.dry_run,
        read_only: true,
        ..Default::default()
    };
    Ok(with_map(zone, now, volume, reply))
}

/// A client that does not know of the key would take ciphertext for data, and one with the wrong master key must
/// fence nobody. A filler only copies ciphertext.
fn check_key(
    zone: &Zone,
    volume: &VolumeRecord,
    request: &v1::AttachVolumeRequest,
) -> Result<(), ApiError> {
    let key = zone.state.volume_key(volume.id);
    let is_filler = request.restore_role() == v1::RestoreRole::Filler && !request.read_only;
    if key == request.encryption_key || key.is_empty() || request.dry_run || is_filler {
        return Ok(());
    }
    Err(ErrorReason::KeyNeeded
        .error("the volume is encrypted, which this client does not support")
        .with("encryption_key", key)
        .with("master_key", zone.state.master_key(volume.id)))
}

pub(super) fn with_map(
    zone: &Zone,
    now: Now,
    volume: &VolumeRecord,
    reply: v1::AttachVolumeResponse,
) -> MemberReply {
    let (map, chunks) = View::new(now, zone).map(volume);
    let reply = v1::AttachVolumeResponse { map: Some(map), ..reply };
    MemberReply { reply: Reply::AttachVolume(reply), rest: ReplyRest::Chunks(chunks) }
}

pub(crate) fn detach_volume(
    zone: &Zone,
    now: Now,
    request: &v1::DetachVolumeRequest,
) -> Result<CallStep, ApiError> {
    let token = token(
        &request.client_token,
        TokenNumber::DetachVolume,
        &[request.volume.as_bytes(), &request.generation.to_le_bytes(), &[u8::from(request.force)]],
    )?;
    if let Some(answer) = zone.replayed(token.as_ref())? {
        return Ok(CallStep::Done(detached(zone, now, answer, false)));
    }
    let volume = zone.find(&request.volume)?;
    let generation = Generation(request.generation);
    // The attachment of a reverting command is all that marks the volume as a mixture.
    if generation == Generation(0) && zone.state.is_reverted_by_command(volume.id) {
        let refused = |refusal| errors::refusal(&refusal, Some(volume.id));
        zone.state.check_no_repository_revert(volume.id).map_err(refused)?;
    }
    match (&volume.attachment, generation == Generation(0), request.force) {
        (None, true, true) if zone.state.publication(volume.id).is_some() => {}
        (None, ..) => {
            return Err(errors::refusal(&CommandRefusal::NotAttached, Some(volume.id)));
        }
        (Some(other), true, false) => return Err(attached(volume, &other.client_name)),
        (Some(_), ..) => {}
    }
    if generation != Generation(0) && generation != volume.generation {
        let refusal = CommandRefusal::OtherGeneration { current: volume.generation };
        return Err(errors::refusal(&refusal, Some(volume.id)));
    }
    if request.dry_run {
        let answer = CommandResult::Volume { volume: volume.clone() };
        return Ok(CallStep::Done(detached(zone, now, answer, true)));
    }
    let (volume, force) = (volume.id, request.force);
    let action = ZoneAction::Detach { token, volume, generation, force };
    Ok(CallStep::commit(action, |zone, now, answer| detached(zone, now, answer, false)))
}

/// The attachment is committed. The operator's statement that the previous client is fenced is
/// committed next.
pub(crate) fn commit_fence_declaration(
    zone: &mut Zone,
    now: Now,
    (call, deadline): (CallId, Time),
    volume: &VolumeRecord,
    by: String,
    out: &mut Vec<MemberOutput>,
) {
    match zone.propose(now, fenced(volume, by)) {
        Ok(index) => {
            let (term, after) = (zone.role.term, AfterCommit::Adoption);
            let pending = CommitWaiter::Call { term, call, after, drains: None, deadline };
            leading(&mut zone.lead).pending.insert(index, pending);
        }
        Err(error) => refuse(call, error, out),
    }
}

fn detached(zone: &Zone, now: Now, answer: CommandResult, dry_run: bool) -> Reply {
    let volume = Some(View::new(now, zone).volume(&volume_of(answer)));
    Reply::DetachVolume(v1::DetachVolumeResponse { volume, dry_run, revision: None })
}

/// The operator who states that the previous client is fenced, if any.
fn stated(request: &v1::AttachVolumeRequest) -> Result<Option<String>, ApiError> {
    if !request.old_client_fenced {
        return Ok(None);
    }
    let by = &request.operator;
    if by.is_empty() || by.len() > CLIENT_NAME_BYTES_MAX {
        let problem = format!(
            "specify the operator's name, which is recorded: 1 to {CLIENT_NAME_BYTES_MAX} bytes"
        );
        return Err(api_error::invalid("operator", problem));
    }
    Ok(Some(by.clone()))
}

/// The action that commits the fencing statement. It is also logged, for auditing.
fn fenced(volume: &VolumeRecord, by: String) -> ZoneAction {
    let (volume, generation) = (volume.id, volume.generation);
    tracing::warn!(
        %volume, %generation, %by,
        "an operator declared the previous client fenced; the attachment does not wait for nodes"
    );
    ZoneAction::StateFenced { volume, generation, by }
}

pub(super) fn attached(volume: &VolumeRecord, client_name: &str) -> ApiError {
    let refusal = CommandRefusal::Attached {
        client_name: client_name.to_owned(),
        generation: volume.generation,
    };
    errors::refusal(&refusal, Some(volume.id))
}
