//! What linked clones and reverts add to an attach: further roles, and further reasons to refuse.

use crate::calls::operations::ids::find_operation;
use crate::calls::volumes::readers::HeardReaders;
use crate::calls::volumes::tokens::token_expiry;
use crate::errors::api_error;
use crate::methods::Reply;
use crate::step::{CallStep, layer_error};
use crate::time::Now;
use crate::view::View;
use crate::view::maps::{MemberReply, ReplyRest};
use crate::zone::Zone;
use crate::zone::proposals::AfterCommit;
use ashlar_controlplane_core::state::VolumeRecord;
use ashlar_controlplane_core::state::command::{TokenUse, ZoneAction};
use ashlar_controlplane_core::state::layers::LayerRefusal;
use ashlar_controlplane_core::state::layers::reverts::{RevertChange, RevertEvent};
use ashlar_proto::reason::ApiError;
use ashlar_proto::token::{Grant, Rights};
use ashlar_proto::v1;
use ashlar_types::texts::RevertClient;
use ashlar_types::{Generation, Geometry, VolumeId};
use std::time::Duration;

/// A reader calls every 5 s, so one that is silent for this long has ended.
const READER_GONE_AFTER: Duration = Duration::from_secs(7);

/// No client may use a half reverted volume, except a command that continues the revert of another command.
fn check_attach_beside_revert(
    zone: &Zone,
    id: VolumeId,
    request: &v1::AttachVolumeRequest,
) -> Result<(), ApiError> {
    zone.state.check_not_reverting(id).map_err(layer_error)?;
    let is_command = !request.read_only && RevertClient::decode(&request.client_name).is_some();
    if is_command && zone.state.is_reverted_by_command(id) {
        return Ok(());
    }
    zone.state.check_no_repository_revert(id).map_err(layer_error)
}

/// Remembers that a reader of the volume's present content has got its token.
pub(super) fn note_new_reader(
    zone: &Zone,
    heard_readers: &mut HeardReaders,
    now: Now,
    request: &v1::AttachVolumeRequest,
) {
    let reads_head =
        matches!(request.link_role(), v1::LinkRole::Unspecified | v1::LinkRole::Client);
    let id = zone.find(&request.volume).map(|volume| volume.id);
    if let (Some(_), Ok(id), true) = (&zone.lead, id, reads_head && !request.dry_run) {
        heard_readers.on_admitted(now.time, id);
    }
}

/// Gives the worker of a revert the right to write.
pub(super) fn attach_for_revert(
    zone: &Zone,
    heard_readers: &HeardReaders,
    now: Now,
    volume: &VolumeRecord,
    request: &v1::AttachVolumeRequest,
    token: Option<TokenUse>,
) -> Result<CallStep, ApiError> {
    let operation = find_operation(zone, &request.revert_operation)?;
    zone.state.check_revert_runs(volume.id, operation.number).map_err(layer_error)?;
    zone.check_record(volume)?;
    if !zone.state.revert_of(volume.id, operation.number).map_err(layer_error)?.has_written {
        let age =
            Duration::from_millis(zone.zone_millis(now).saturating_sub(operation.created_millis));
        check_no_readers(zone, heard_readers, now, volume, age)?;
    }
    if request.dry_run {
        return Ok(CallStep::Done(Reply::AttachVolume(v1::AttachVolumeResponse {
            dry_run: true,
            ..Default::default()
        })));
    }
    let change = RevertChange::of(RevertEvent::Attach, operation.number);
    Ok(CallStep::Commit(
        ZoneAction::ChangeRevert { token, volume: volume.id, change },
        AfterCommit::Adoption,
    ))
}

/// No generation fences a reader, so one that still runs would see the mixture. The revert is `age` old.
fn check_no_readers(
    zone: &Zone,
    heard_readers: &HeardReaders,
    now: Now,
    volume: &VolumeRecord,
    age: Duration,
) -> Result<(), ApiError> {
    let lead = zone.lead.as_ref().ok_or_else(|| zone.not_leader())?;
    let known = heard_readers;
    let readers = known.of(now.time, volume.id, &View::new(now, zone).volume(volume));
    let silence = |reader: &v1::VolumeReader| Duration::from_millis(reader.heard_millis_ago);
    if let Some(running) = readers.iter().find(|reader| silence(reader) < age) {
        return Err(layer_error(LayerRefusal::State(format!(
            "{:?} is reading the volume, and would see it half reverted; detach that reader, then revert again",
            running.client_name
        ))));
    }
    // A new leader has yet to hear of the readers.
    let unheard = [known.since_admission(now.time, volume.id), Some(now.time.since(lead.since))];
    let mut silences = readers.iter().map(silence).chain(unheard.into_iter().flatten());
    if silences.any(|silence| silence < READER_GONE_AFTER) {
        return Err(layer_error(LayerRefusal::Busy(
            "a reader of the volume may still be running".into(),
        )));
    }
    Ok(())
}

pub(crate) fn wrong_state(why: &str) -> ApiError {
    layer_error(LayerRefusal::State(why.into()))
}

/// A client that knows no bases would take the holes of a clone for zeros.
pub(super) fn check_link_role(
    zone: &Zone,
    volume: &VolumeRecord,
    request: &v1::AttachVolumeRequest,
) -> Result<(), ApiError> {
    if zone.state.base_of(volume.id).is_some()
        && request.link_role() == v1::LinkRole::Unspecified
        && !request.dry_run
    {
        return Err(wrong_state(
            "the volume is a linked clone, which this client does not support: upgrade it, or run `ashlar volume flatten`",
        ));
    }
    check_attach_beside_revert(zone, volume.id, request)
}

/// The map and the token for a clone's base, or for its filler. Both handle only ciphertext.
pub(super) fn attach_link(
    zone: &Zone,
    now: Now,
    clone: &str,
    role: v1::LinkRole,
) -> Result<MemberReply, ApiError> {
    let clone = zone.find_attached(clone)?;
    let base =
        zone.state.base_of(clone.id).ok_or_else(|| wrong_state("the volume is no linked clone"))?;
    let (volume, rights) = match (role, base.parent().and_then(|id| zone.state.volume(id))) {
        (v1::LinkRole::Filler, _) => (clone, Rights::ReadWrite),
        (_, Some(parent)) => (parent, Rights::Read),
        (_, None) => {
            return Err(layer_error(LayerRefusal::Busy(
                "the zone does not know the clone's parent; see `ashlar health`".into(),
            )));
        }
    };
    let grant = Grant {
        volume: volume.id,
        generation: Generation::READER,
        rights,
        expires: token_expiry(zone, now),
    };
    let token =
        zone.key.signs(&zone.state).ok_or_else(api_error::just_elected)?.sign_restoring(&grant);
    let ((mut map, mut chunks), chunk_bytes) =
        (View::new(now, zone).map(volume), volume.geometry.chunk_bytes());
    // Whole chunks: the clone may have grown within the last.
    chunks.truncate(base.chunks as usize);
    map.geometry =
        Geometry::new(u64::from(base.chunks) * chunk_bytes, chunk_bytes).ok().map(Into::into);
    let reply = v1::AttachVolumeResponse {
        map: Some(map),
        token,
        read_only: true,
        base_snapshot: base.number,
        ..Default::default()
    };
    Ok(MemberReply { reply: Reply::AttachVolume(reply), rest: ReplyRest::Chunks(chunks) })
}
