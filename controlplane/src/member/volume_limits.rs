//! `ModifyVolume`, and the limits of a new volume.

use super::calls::{self, CallStep, volume_of};
use super::{Member, Now, Reply};
use crate::errors::api_error;
use crate::methods::TokenNumber;
use ashlar_controlplane_core::state::apply::CommandResult;
use ashlar_controlplane_core::state::command::ZoneAction;
use ashlar_controlplane_core::state::restore::RestoreRecord;
use ashlar_controlplane_core::state::volume_limits::VolumeLimitRecord;
use ashlar_proto::reason::ApiError;
use ashlar_proto::v1;
use ashlar_types::codec;
use ashlar_types::message::load::IoLimit;
use std::ops::RangeInclusive;

/// At the lowest limit, a connection's full queue takes ten seconds.
const IOPS: RangeInclusive<u64> = 100..=10_000_000;
/// At the lowest limit, the largest request takes a second.
const BYTES_PER_SECOND: RangeInclusive<u64> = 1 << 20..=100 << 30;

impl Member {
    pub(crate) fn modify_volume(
        &mut self,
        now: Now,
        request: &v1::ModifyVolumeRequest,
    ) -> Result<CallStep, ApiError> {
        let limits = checked(request.iops, request.bytes_per_second)?;
        let parameters: &[&[u8]] = &[request.volume.as_bytes(), &codec::encode(&limits)];
        let token = calls::token(&request.client_token, TokenNumber::ModifyVolume, parameters)?;
        if let Some(answer) = self.replayed(token.as_ref())? {
            return Ok(CallStep::Done(self.modified(now, answer)));
        }
        let volume = self.find(&request.volume)?;
        let action = ZoneAction::ModifyVolume { token, volume: volume.id, limits };
        if !request.dry_run {
            return Ok(CallStep::commit(action, Self::modified));
        }
        self.check_level(now, &action, false)?;
        let limits = shown(limits.applied_to(self.state.volume_limits(volume.id)));
        let volume = Some(v1::Volume { limits, ..self.view(now).volume(volume) });
        Ok(CallStep::Done(Reply::ModifyVolume(v1::ModifyVolumeResponse {
            volume,
            dry_run: true,
            revision: None,
        })))
    }

    fn modified(&self, now: Now, answer: CommandResult) -> Reply {
        let volume = Some(self.view(now).volume(&volume_of(answer)));
        Reply::ModifyVolume(v1::ModifyVolumeResponse { volume, ..Default::default() })
    }
}

fn checked(
    iops: Option<u64>,
    bytes_per_second: Option<u64>,
) -> Result<VolumeLimitRecord, ApiError> {
    if iops.or(bytes_per_second).is_none() {
        return Err(api_error::invalid("iops", "give iops or bytes_per_second"));
    }
    for (field, value, range, words) in [
        ("iops", iops, IOPS, "100 to 10,000,000"),
        ("bytes_per_second", bytes_per_second, BYTES_PER_SECOND, "1 MiB to 100 GiB per second"),
    ] {
        if let Some(value) = value.filter(|value| *value != 0 && !range.contains(value)) {
            return Err(api_error::invalid(
                field,
                format!("{value} is out of range: {words}, or 0 for no limit"),
            ));
        }
    }
    Ok(VolumeLimitRecord { iops, bytes_per_second })
}

/// The limits that a create asks for, if any.
pub(super) fn requested(
    request: &v1::CreateVolumeRequest,
) -> Result<Option<VolumeLimitRecord>, ApiError> {
    let limits = request.limits.and_then(|limits| shown(limits.into()));
    limits.map(|limits| checked(Some(limits.iops), Some(limits.bytes_per_second))).transpose()
}

/// Adds limits and a restore to a create. Without either it stays the command that earlier releases read.
pub(super) fn extended(
    action: ZoneAction,
    limits: Option<VolumeLimitRecord>,
    restore: Option<RestoreRecord>,
) -> ZoneAction {
    match (action, limits.is_some() || restore.is_some()) {
        (
            ZoneAction::CreateVolume {
                token,
                volume,
                name,
                geometry,
                copies_wanted,
                copies_min,
                placement,
                error_after,
            },
            true,
        ) => ZoneAction::CreateLimitedVolume {
            token,
            volume,
            name,
            geometry,
            copies_wanted,
            copies_min,
            placement,
            error_after,
            limits,
            restore,
        },
        (action, _) => action,
    }
}

pub(super) fn shown(limits: IoLimit) -> Option<v1::VolumeLimits> {
    (limits != IoLimit::default()).then(|| limits.into())
}
