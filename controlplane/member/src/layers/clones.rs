//! `CreateLinkedClone`, `FinishFlatten`, and what the clients of a clone need.

use super::refused;
use crate::calls::volumes::volume_limits;
use crate::calls::{self, CallStep, volume_of};
use crate::errors::api_error;
use crate::methods::{Reply, TokenNumber};
use crate::view::maps::{MemberReply, ReplyRest};
use crate::{Member, Now};
use ashlar_controlplane_core::plan::layers::LayerAttempt;
use ashlar_controlplane_core::state::VolumeRecord;
use ashlar_controlplane_core::state::apply::CommandResult;
use ashlar_controlplane_core::state::command::ZoneAction;
use ashlar_controlplane_core::state::layers::{CloneBase, LayerChange, LayerEvent, LayerRefusal};
use ashlar_proto::reason::ApiError;
use ashlar_proto::token::{Grant, Rights, TOKEN_LIFE_SECONDS, TokenVerifier};
use ashlar_proto::v1;
use ashlar_types::level::Feature;
use ashlar_types::{Generation, Geometry};
use prost::Message;

fn cloned(answer: CommandResult) -> Reply {
    let volume_id = volume_of(answer).id.to_string();
    Reply::CreateLinkedClone(v1::CreateLinkedCloneResponse { volume_id, revision: None })
}

fn wrong_state(why: &str) -> ApiError {
    refused(LayerRefusal::State(why.into()))
}

impl Member {
    pub(crate) fn create_linked_clone(
        &mut self,
        now: Now,
        request: &v1::CreateLinkedCloneRequest,
    ) -> Result<CallStep, ApiError> {
        let own_token = calls::token(
            &request.client_token,
            TokenNumber::CreateLinkedClone,
            &[&request.encode_to_vec()],
        )?;
        if let Some(answer) = self.replayed(own_token.as_ref())? {
            return Ok(CallStep::Done(cloned(answer)));
        }
        let parent = self.find(&request.volume)?;
        let found = self.find_local(parent.id, &request.snapshot)?;
        let base = CloneBase::new(
            parent.id,
            found.number,
            self.state.chunks_within(parent.id, found.size_bytes),
        );
        self.state.check_base(&base, &request.name).map_err(refused)?;
        let snapshot = self.shown_local(parent, found);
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
        let CallStep::Commit(action, _) = self.create_volume(now, &plain)? else {
            return Ok(CallStep::Done(Reply::CreateLinkedClone(Default::default())));
        };
        let mut action = volume_limits::extended(action, Some(Default::default()), None);
        let ZoneAction::CreateLimitedVolume { token, change: Some(change), .. } = &mut action
        else {
            unreachable!("{} cannot carry a base", action.name())
        };
        (*token, change.base) = (own_token, Some(base));
        Ok(CallStep::commit(action, |_, _, answer| cloned(answer)))
    }

    pub(crate) fn finish_flatten(
        &mut self,
        now: Now,
        request: &v1::FinishFlattenRequest,
    ) -> Result<CallStep, ApiError> {
        let id = self.find(&request.volume)?.id;
        // Whoever took this for the call that flattens would lose the clone's data.
        let verifier =
            self.key.signs(&self.state).and_then(|key| TokenVerifier::from_public(&key.public()));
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
        if let Some(layers) = self.state.layers(id).filter(|layers| layers.base.is_some())
            && self.state.level().allows(Feature::RedundantLayers)
            && !request.dry_run
        {
            self.state.check_layers(&attempt.volumes, &attempt.change).map_err(refused)?;
            let began_seconds = grant.expires.saturating_sub(TOKEN_LIFE_SECONDS);
            if began_seconds < layers.salvaged_millis / 1_000 {
                return Err(wrong_state(
                    "the volume was salvaged while it was being flattened, which may have lost part of the copy; \
                     run `ashlar volume flatten` again",
                ));
            }
            if crate::leader::leading(&mut self.lead).layers.is_busy(id) {
                let why = "another call is changing the layers of the volume";
                return Err(refused(LayerRefusal::Busy(why.into())));
            }
            return Ok(CallStep::SealClone(attempt));
        }
        self.commit_unless_done(
            now,
            attempt.commit(),
            Reply::FinishFlatten(Default::default()),
            request.dry_run,
        )
    }

    /// A client that knows no bases would take the holes of a clone for zeros.
    pub(crate) fn check_link_role(
        &self,
        volume: &VolumeRecord,
        request: &v1::AttachVolumeRequest,
    ) -> Result<(), ApiError> {
        if self.state.base_of(volume.id).is_some()
            && request.link_role() == v1::LinkRole::Unspecified
            && !request.dry_run
        {
            return Err(wrong_state(
                "the volume is a linked clone, which this client does not support: upgrade it, or run `ashlar volume flatten`",
            ));
        }
        self.check_attach_beside_revert(volume.id, request)
    }

    /// The map and the token for a clone's base, or for its filler. Both handle only ciphertext.
    pub(crate) fn attach_link(
        &self,
        now: Now,
        clone: &str,
        role: v1::LinkRole,
    ) -> Result<MemberReply, ApiError> {
        let clone = self.find_attached(clone)?;
        let base = self
            .state
            .base_of(clone.id)
            .ok_or_else(|| wrong_state("the volume is no linked clone"))?;
        let (volume, rights) = match (role, base.parent().and_then(|id| self.state.volume(id))) {
            (v1::LinkRole::Filler, _) => (clone, Rights::ReadWrite),
            (_, Some(parent)) => (parent, Rights::Read),
            (_, None) => {
                return Err(refused(LayerRefusal::Busy(
                    "the zone does not know the clone's parent; see `ashlar health`".into(),
                )));
            }
        };
        let grant = Grant {
            volume: volume.id,
            generation: Generation::READER,
            rights,
            expires: self.token_expiry(now),
        };
        let token =
            self.key.signs(&self.state).ok_or_else(api_error::just_elected)?.sign_restoring(&grant);
        let ((mut map, mut chunks), chunk_bytes) =
            (self.view(now).map(volume), volume.geometry.chunk_bytes());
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
}
