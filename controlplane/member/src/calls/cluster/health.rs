//! `GetHealth` and mutes. The member only gathers the status; [`crate::health`] judges it.

use super::throttles::check_lines;
use crate::calls::{self, CallStep};
use crate::errors::api_error;
use crate::health::{CHECKS, NEVER_MUTED, client_silence};
use crate::methods::TokenNumber;
use crate::{Member, MemberReply, Now, Reply};
use ashlar_controlplane_core::state::command::ZoneAction;
use ashlar_controlplane_core::state::mutes::MuteRecord;
use ashlar_proto::reason::ApiError;
use ashlar_proto::v1;
use prost::Message;
use std::cmp::Reverse;

const MUTED_MILLIS_MAX: u64 = 366 * 24 * 3_600_000;

/// How much a volume needs attention; 0: not at all.
pub fn trouble_of(volume: &v1::Volume) -> u8 {
    let chunks = volume.chunks.unwrap_or_default();
    let attach_waits =
        volume.attachment.as_ref().is_some_and(|attachment| attachment.waits.is_some());
    let restore_waits =
        volume.restore.as_ref().is_some_and(|restore| !restore.waits_for.is_empty());
    if volume.state() == v1::VolumeState::Creating {
        1
    } else if chunks.stuck > 0 || attach_waits || restore_waits || volume.revert.is_some() {
        3
    } else if chunks.degraded > 0 || volume.chunks_at_risk > 0 {
        2
    } else {
        volume.attachment.as_ref().and_then(client_silence).is_some().into()
    }
}

/// The volumes that the checks need, the worst first, and the totals of all.
pub(crate) fn notable<'a>(
    all: impl Iterator<Item = &'a v1::Volume>,
) -> (Vec<v1::Volume>, Option<v1::VolumeCounts>) {
    let (mut notable, mut counts, mut copies) = (Vec::new(), v1::VolumeCounts::default(), 0);
    for volume in all {
        let chunks = volume
            .chunks
            .filter(|_| volume.state() != v1::VolumeState::Creating)
            .unwrap_or_default();
        counts.total += 1;
        counts.attached += u32::from(volume.attachment.is_some());
        counts.stuck += u32::from(chunks.stuck > 0);
        counts.degraded += u32::from(chunks.stuck == 0 && chunks.degraded > 0);
        if trouble_of(volume) > 0 || volume.copies_wanted > copies {
            notable.push(volume.clone());
        }
        copies = copies.max(volume.copies_wanted);
    }
    notable.sort_by_key(|volume| Reverse((trouble_of(volume), volume.attachment.is_some())));
    (notable, Some(counts))
}

impl Member {
    pub(crate) fn get_health(
        &mut self,
        now: Now,
        _request: &v1::GetHealthRequest,
    ) -> Result<CallStep, ApiError> {
        let (status, rest) = self.status(now);
        let reply =
            Reply::GetHealth(v1::GetHealthResponse { status: Some(status), ..Default::default() });
        Ok(CallStep::DoneInPart(MemberReply { reply, rest }))
    }

    pub(crate) fn mutes(&mut self, now: Now) -> Vec<v1::HealthMute> {
        let at_millis = self.command_millis(now);
        let shown = |MuteRecord { code, expires_millis, reason, set_by }| v1::HealthMute {
            code,
            left_millis: expires_millis - at_millis,
            reason,
            set_by,
        };
        self.state.mutes(at_millis).cloned().map(shown).collect()
    }

    pub(crate) fn mute_health_check(
        &mut self,
        now: Now,
        request: &v1::MuteHealthCheckRequest,
    ) -> Result<CallStep, ApiError> {
        let wire =
            request.mute.as_ref().ok_or_else(|| api_error::invalid("mute", "it is required"))?;
        let token = calls::token(
            &request.client_token,
            TokenNumber::MuteHealthCheck,
            &[&wire.encode_to_vec()],
        )?;
        let is_repeated = self.replayed(token.as_ref())?.is_some();
        let v1::HealthMute { code, left_millis, reason, set_by } = wire.clone();
        check_lines([("reason", &reason), ("set_by", &set_by)])?;
        let codes: Vec<&str> = CHECKS
            .iter()
            .map(|(code, ..)| *code)
            .filter(|code| !NEVER_MUTED.contains(code))
            .collect();
        if !codes.contains(&code.as_str()) {
            return Err(api_error::invalid("code", format!("one of {}", codes.join(", "))));
        }
        if left_millis > MUTED_MILLIS_MAX {
            return Err(api_error::invalid("left_millis", "a mute lasts at most a year"));
        }
        let expires_millis =
            if left_millis == 0 { 0 } else { self.command_millis(now) + left_millis };
        let action =
            ZoneAction::Mute { token, mute: MuteRecord { code, expires_millis, reason, set_by } };
        self.commit_unless_done(
            now,
            action,
            Reply::MuteHealthCheck(Default::default()),
            request.dry_run || is_repeated,
        )
    }
}
