//! `CreateLinkedClone` and `FinishFlatten`.

use crate::calls::capacity::usage::CapacityWatch;
use crate::calls::volumes::attach_layers::wrong_state;
use crate::calls::volumes::create::create_volume;
use crate::calls::volumes::ids::VolumeIds;
use crate::calls::volumes::volume_limits;
use crate::errors::api_error;
use crate::layers::snapshots::find_local;
use crate::methods::{Reply, TokenNumber};
use crate::step::{CallStep, commit_unless_done, layer_error, token, volume_of};
use crate::time::Now;
use crate::view::snapshots::shown_local;
use crate::zone::Zone;
use ashlar_controlplane_core::plan::layers::LayerAttempt;
use ashlar_controlplane_core::state::apply::CommandResult;
use ashlar_controlplane_core::state::command::ZoneAction;
use ashlar_controlplane_core::state::layers::{CloneBase, LayerChange, LayerEvent, LayerRefusal};
use ashlar_proto::reason::ApiError;
use ashlar_proto::token::{Rights, TOKEN_LIFE_SECONDS, TokenVerifier};
use ashlar_proto::v1;
use ashlar_types::Generation;
use ashlar_types::level::Feature;
use prost::Message;

fn cloned(answer: CommandResult) -> Reply {
    let volume_id = volume_of(answer).id.to_string();
    Reply::CreateLinkedClone(v1::CreateLinkedCloneResponse { volume_id, revision: None })
}

pub(crate) fn create_linked_clone(
    zone: &Zone,
    capacity_watch: &mut CapacityWatch,
    volume_ids: &mut VolumeIds,
    now: Now,
    request: &v1::CreateLinkedCloneRequest,
) -> Result<CallStep, ApiError> {
    let own_token =
        token(&request.client_token, TokenNumber::CreateLinkedClone, &[&request.encode_to_vec()])?;
    if let Some(answer) = zone.replayed(own_token.as_ref())? {
        return Ok(CallStep::Done(cloned(answer)));
    }
    let parent = zone.find(&request.volume)?;
    let found = find_local(zone, parent.id, &request.snapshot)?;
    let base = CloneBase::new(
        parent.id,
        found.number,
        zone.state.chunks_within(parent.id, found.size_bytes),
    );
    zone.state.check_base(&base, &request.name).map_err(layer_error)?;
    let snapshot = shown_local(zone, parent, found);
    if !snapshot.damage.is_empty() {
        return Err(wrong_state(&snapshot.damage));
    }
    if (1..snapshot.size_bytes).contains(&request.size_bytes) {
        return Err(api_error::invalid(
            "size_bytes",
            format!("at least the snapshot's {}", snapshot.size_bytes),
        ));
    }
    if request.copies > snapshot.copies {
        let why = format!("at most the parent's {}", snapshot.copies);
        return Err(api_error::invalid("copies", why));
    }
    let plain = v1::CreateVolumeRequest {
        name: request.name.clone(),
        size_bytes: request.size_bytes.max(snapshot.size_bytes),
        chunk_bytes: snapshot.chunk_bytes,
        copies: if request.copies == 0 { snapshot.copies } else { request.copies },
        limits: snapshot.limits,
        drive_class: snapshot.drive_class,
        error_after_millis: snapshot.error_after_millis,
        encryption_key: snapshot.encryption_key,
        master_key: snapshot.master_key,
        dry_run: request.dry_run,
        ..Default::default()
    };
    let CallStep::Commit(action, _) = create_volume(zone, capacity_watch, volume_ids, now, &plain)?
    else {
        return Ok(CallStep::Done(Reply::CreateLinkedClone(Default::default())));
    };
    let mut action = volume_limits::extended(action, Some(Default::default()), None);
    let ZoneAction::CreateLimitedVolume { token, change: Some(change), .. } = &mut action else {
        unreachable!("{} cannot carry a base", action.name())
    };
    (*token, change.base) = (own_token, Some(base));
    Ok(CallStep::commit(action, |_, _, answer| cloned(answer)))
}

pub(crate) fn finish_flatten(
    zone: &Zone,
    now: Now,
    request: &v1::FinishFlattenRequest,
) -> Result<CallStep, ApiError> {
    let id = zone.find(&request.volume)?.id;
    // Whoever took this for the call that flattens would lose the clone's data.
    let verifier =
        zone.key.signs(&zone.state).and_then(|key| TokenVerifier::from_public(&key.public()));
    let grant = verifier.and_then(|key| key.read(&request.token).ok());
    let of_filler = (id, Generation::READER, Rights::ReadWrite);
    let Some(grant) =
        grant.filter(|grant| (grant.volume, grant.generation, grant.rights) == of_filler)
    else {
        return Err(api_error::invalid(
            "token",
            "not that of a filler; run `ashlar volume flatten`",
        ));
    };
    let change = LayerChange::of(LayerEvent::Flatten, 0);
    let attempt = LayerAttempt { token: None, volumes: vec![id], change };
    if let Some(layers) = zone.state.layers(id).filter(|layers| layers.base.is_some())
        && zone.state.level().allows(Feature::RedundantLayers)
        && !request.dry_run
    {
        zone.state.check_layers(&attempt.volumes, &attempt.change).map_err(layer_error)?;
        let began_seconds = grant.expires.saturating_sub(TOKEN_LIFE_SECONDS);
        if began_seconds < layers.salvaged_millis / 1_000 {
            return Err(wrong_state(
                "the volume was salvaged while it was being flattened, which may have lost part of the copy; \
                 run `ashlar volume flatten` again",
            ));
        }
        if zone.leadership().layers.is_busy(id) {
            let why = "another call is changing the layers of the volume";
            return Err(layer_error(LayerRefusal::Busy(why.into())));
        }
        return Ok(CallStep::SealClone(attempt));
    }
    commit_unless_done(
        zone,
        now,
        attempt.commit(),
        Reply::FinishFlatten(Default::default()),
        request.dry_run,
    )
}
