//! Attachments: a volume's writer, and concurrent readers.
//!
//! An attach call is answered once nodes have adopted the new generation: from then on, no earlier client can write.

use crate::calls::{AfterCommit, CallStep, refuse, token, volume_of};
use crate::errors::{self, api_error};
use crate::leader::{CommitWaiter, PendingAttach, leading};
use crate::methods::TokenNumber;
use crate::view::maps::ReplyRest;
use crate::{CallId, Member, MemberOutput, MemberReply, Now, Reply};
use ashlar_controlplane_core::describe;
use ashlar_controlplane_core::state::VolumeRecord;
use ashlar_controlplane_core::state::apply::{CommandRefusal, CommandResult};
use ashlar_controlplane_core::state::command::ZoneAction;
use ashlar_proto::reason::{ApiError, ErrorReason, Reason};
use ashlar_proto::token::{Grant, Rights, TOKEN_LIFE_SECONDS, TokenVerifier};
use ashlar_proto::v1;
use ashlar_types::{Generation, Time};
use std::time::Duration;

/// Longest name of a client, in bytes.
pub(super) const CLIENT_NAME_BYTES_MAX: usize = 128;

impl Member {
    pub(crate) fn attach_volume(
        &mut self,
        now: Now,
        request: &v1::AttachVolumeRequest,
    ) -> Result<CallStep, ApiError> {
        if request.read_only {
            let reply = self.attach_reader(now, request)?;
            self.note_new_reader(now, request);
            return Ok(CallStep::DoneInPart(reply));
        }
        let name = &request.client_name;
        // A client that died before the reply retries from another process, perhaps with `force`. That is the same
        // attachment.
        let token =
            token(&request.client_token, TokenNumber::AttachVolume, &[request.volume.as_bytes()])?;
        let stated = stated(request)?;
        if let Some(answer) = self.replayed(token.as_ref())? {
            let volume = volume_of(answer);
            if request.restore_role() == v1::RestoreRole::Unspecified {
                self.check_restore_role(&volume, v1::RestoreRole::Unspecified)?;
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
        let volume = self.find(&request.volume)?;
        if !request.revert_operation.is_empty() {
            return self.attach_for_revert(now, volume, request, token);
        }
        self.check_restore_role(volume, request.restore_role())?;
        self.check_record(volume)?;
        self.check_link_role(volume, request)?;
        self.check_key(volume, request)?;
        if let Some(attachment) = volume.attachment.as_ref().filter(|_| !request.force) {
            return Err(attached(volume, &attachment.client_name));
        }
        if request.dry_run {
            let reply = v1::AttachVolumeResponse { dry_run: true, ..Default::default() };
            return Ok(CallStep::DoneInPart(self.with_map(now, volume, reply)));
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
        &self,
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
            return self.attach_link(now, &request.volume, role);
        }
        let volume = self.find(&request.volume)?;
        if request.link_role() == v1::LinkRole::Filler {
            self.check_room_to_flatten(now, volume.id)?;
            return Ok(Reply::AttachVolume(Default::default()).into());
        }
        self.check_restore_role(volume, v1::RestoreRole::Unspecified)?;
        self.check_record(volume)?;
        self.check_link_role(volume, request)?;
        self.check_key(volume, request)?;
        let right = (Generation::READER, Rights::Read);
        // Nodes admit no client before the zone has its key.
        let token = self.token_for(now, volume, right).ok_or_else(api_error::just_elected)?;
        let token = if request.dry_run { Vec::new() } else { token };
        let reply = v1::AttachVolumeResponse {
            token,
            dry_run: request.dry_run,
            read_only: true,
            ..Default::default()
        };
        Ok(self.with_map(now, volume, reply))
    }

    /// A client that does not know of the key would take ciphertext for data, and one with the wrong master key must
    /// fence nobody. A filler only copies ciphertext.
    fn check_key(
        &self,
        volume: &VolumeRecord,
        request: &v1::AttachVolumeRequest,
    ) -> Result<(), ApiError> {
        let key = self.state.volume_key(volume.id);
        let is_filler = request.restore_role() == v1::RestoreRole::Filler && !request.read_only;
        if key == request.encryption_key || key.is_empty() || request.dry_run || is_filler {
            return Ok(());
        }
        Err(ErrorReason::KeyNeeded
            .error("the volume is encrypted, which this client does not support")
            .with("encryption_key", key)
            .with("master_key", self.state.master_key(volume.id)))
    }

    fn with_map(
        &self,
        now: Now,
        volume: &VolumeRecord,
        reply: v1::AttachVolumeResponse,
    ) -> MemberReply {
        let (map, chunks) = self.view(now).map(volume);
        let reply = v1::AttachVolumeResponse { map: Some(map), ..reply };
        MemberReply { reply: Reply::AttachVolume(reply), rest: ReplyRest::Chunks(chunks) }
    }

    pub(crate) fn detach_volume(
        &mut self,
        now: Now,
        request: &v1::DetachVolumeRequest,
    ) -> Result<CallStep, ApiError> {
        let token = token(
            &request.client_token,
            TokenNumber::DetachVolume,
            &[
                request.volume.as_bytes(),
                &request.generation.to_le_bytes(),
                &[u8::from(request.force)],
            ],
        )?;
        if let Some(answer) = self.replayed(token.as_ref())? {
            return Ok(CallStep::Done(self.detached(now, answer, false)));
        }
        let volume = self.find(&request.volume)?;
        let generation = Generation(request.generation);
        // The attachment of a reverting command is all that marks the volume as a mixture.
        if generation == Generation(0) && self.state.is_reverted_by_command(volume.id) {
            let refused = |refusal| errors::refusal(&refusal, Some(volume.id));
            self.state.check_no_repository_revert(volume.id).map_err(refused)?;
        }
        match (&volume.attachment, generation == Generation(0), request.force) {
            (None, true, true) if self.state.publication(volume.id).is_some() => {}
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
            return Ok(CallStep::Done(self.detached(now, answer, true)));
        }
        let (volume, force) = (volume.id, request.force);
        let action = ZoneAction::Detach { token, volume, generation, force };
        Ok(CallStep::commit(action, |member, now, answer| member.detached(now, answer, false)))
    }

    /// The attachment is committed. The operator's statement that the previous client is fenced is
    /// committed next.
    pub(crate) fn commit_fence_declaration(
        &mut self,
        now: Now,
        (call, deadline): (CallId, Time),
        volume: &VolumeRecord,
        by: String,
        out: &mut Vec<MemberOutput>,
    ) {
        match self.propose(now, fenced(volume, by)) {
            Ok(index) => {
                let (term, after) = (self.role.term, AfterCommit::Adoption);
                let pending = CommitWaiter::Call { term, call, after, drains: None, deadline };
                leading(&mut self.lead).pending.insert(index, Some(pending));
            }
            Err(error) => refuse(call, error, out),
        }
    }

    pub(crate) fn wait_for_adoption(
        &mut self,
        call: CallId,
        volume: &VolumeRecord,
        deadline: Time,
    ) {
        let lead = leading(&mut self.lead);
        lead.attachments.push(PendingAttach {
            call,
            volume: volume.id,
            generation: volume.generation,
            deadline,
        });
        lead.attachments_due = true;
    }

    /// Answers attach calls whose generation nodes have adopted, or whose attachment has ended
    /// meanwhile.
    pub(crate) fn finish_attachments(&mut self, now: Now, out: &mut Vec<MemberOutput>) {
        let Some(lead) = self.lead.as_mut().filter(|lead| lead.attachments_due) else { return };
        lead.attachments_due = false;
        let waiting = std::mem::take(&mut lead.attachments);
        let mut still = Vec::new();
        for attaching in waiting {
            match self.adopted(now, &attaching) {
                None => still.push(attaching),
                Some(result) => {
                    let result = Box::new(result);
                    out.push(MemberOutput::Answer { call: attaching.call, result });
                }
            }
        }
        leading(&mut self.lead).attachments = still;
    }

    fn adopted(
        &self,
        now: Now,
        attaching: &PendingAttach,
    ) -> Option<Result<MemberReply, ApiError>> {
        let lead = self.lead.as_ref()?;
        let Some(volume) = self.state.volume(attaching.volume) else {
            return Some(Err(api_error::not_found(&attaching.volume.to_string())));
        };
        if volume.generation != attaching.generation {
            let refusal = CommandRefusal::OtherGeneration { current: volume.generation };
            return Some(Err(errors::refusal(&refusal, Some(volume.id))));
        }
        let generation = attaching.generation;
        if !describe::is_attach_safe(volume, generation, &self.state, &lead.seen) {
            return None;
        }
        // Nodes admit no client before the zone has its key.
        let token = self.token_for(now, volume, (generation, Rights::ReadWrite))?;
        let reply = v1::AttachVolumeResponse { token, ..Default::default() };
        Some(Ok(self.with_map(now, volume, reply).at_revision(self.revision(None))))
    }

    /// Renews a token of a reader or of the current attachment, however old. The rights stay the same, or a read-only
    /// client could gain write access by renewing.
    pub(crate) fn renewed(&self, now: Now, volume: &VolumeRecord, token: &[u8]) -> Option<Vec<u8>> {
        let public = self.key.signs(&self.state)?.public();
        let grant = TokenVerifier::from_public(&public)?.read(token).ok()?;
        let is_held = volume.attachment.is_some()
            || self.state.restoring(volume.id).is_some()
            || self.state.repository_revert(volume.id).is_some();
        let present =
            grant.generation.is_readers() || (is_held && grant.generation == volume.generation);
        let right = (grant.generation, grant.rights);
        (present && grant.volume == volume.id).then(|| self.token_for(now, volume, right)).flatten()
    }

    /// Whether a token proves that the volume's restore has finished, which a rescued control plane may have missed.
    pub(crate) fn proves_restored(&self, volume: &VolumeRecord, token: &[u8]) -> bool {
        let grant = || {
            let public = self.key.signs(&self.state)?.public();
            TokenVerifier::from_public(&public)?.read(token).ok()
        };
        // No reader gets a token before that either.
        self.state.restoring(volume.id).is_some()
            && !ashlar_proto::token::is_restoring(token)
            && grant().is_some_and(|grant| grant.volume == volume.id)
    }

    /// A signed token for an attachment of the volume, or for a reader.
    fn token_for(
        &self,
        now: Now,
        volume: &VolumeRecord,
        (generation, rights): (Generation, Rights),
    ) -> Option<Vec<u8>> {
        let signs = self.key.signs(&self.state)?;
        let grant =
            Grant { volume: volume.id, generation, rights, expires: self.token_expiry(now) };
        let is_restoring = self.state.restoring(volume.id).is_some();
        let is_filler = volume.attachment.is_none() && !generation.is_readers();
        Some(signs.sign_with(
            &grant,
            is_restoring,
            if is_filler { "" } else { self.state.volume_key(volume.id) },
        ))
    }

    /// When a token that is signed now expires, in seconds since 1970.
    pub(crate) fn token_expiry(&self, now: Now) -> u64 {
        // If the wall clock was set back, the token would already be expired. A token that lasts too long because the
        // zone's clock is ahead does less harm (docs/reference/limits.md).
        now.wall_millis.max(self.state.clock_millis()) / 1_000 + TOKEN_LIFE_SECONDS
    }

    pub(crate) fn pending_adoption(&self, attaching: &PendingAttach) -> ApiError {
        let blocked: Vec<String> = match (self.state.volume(attaching.volume), &self.lead) {
            (Some(volume), Some(lead)) => {
                describe::attach_blocked_on(volume, attaching.generation, &self.state, &lead.seen)
                    .iter()
                    .map(ToString::to_string)
                    .collect()
            }
            _ => Vec::new(),
        };
        let blocked = blocked.join(", ");
        ApiError::new(
            Reason::AdoptionPending,
            format!(
                "generation {} of {} is committed, but no in-sync replica of some chunks has \
                 adopted it yet; blocked on {blocked}; retry with the same client token, or \
                 declare that the previous client can never write again (old_client_fenced)",
                attaching.generation, attaching.volume
            ),
        )
        .with("blocked_on", blocked)
        .with("generation", attaching.generation.to_string())
        .retry_after(Duration::from_secs(1))
    }

    fn detached(&self, now: Now, answer: CommandResult, dry_run: bool) -> Reply {
        let volume = Some(self.view(now).volume(&volume_of(answer)));
        Reply::DetachVolume(v1::DetachVolumeResponse { volume, dry_run, revision: None })
    }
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

pub(crate) fn attached(volume: &VolumeRecord, client_name: &str) -> ApiError {
    let refusal = CommandRefusal::Attached {
        client_name: client_name.to_owned(),
        generation: volume.generation,
    };
    errors::refusal(&refusal, Some(volume.id))
}
