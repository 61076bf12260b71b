//! `ModifyVolume`, and the limits and key of a new volume.

use crate::calls::volumes::{classes, copies_wanted};
use crate::calls::{self, CallStep, volume_of};
use crate::errors::api_error;
use crate::methods::TokenNumber;
use crate::{Member, Now, Reply};
use ashlar_controlplane_core::liveness::{self, Verdict};
use ashlar_controlplane_core::plan::copies::check_room;
use ashlar_controlplane_core::state::VolumeRecord;
use ashlar_controlplane_core::state::apply::CommandResult;
use ashlar_controlplane_core::state::command::ZoneAction;
use ashlar_controlplane_core::state::modify::VolumeChange;
use ashlar_controlplane_core::state::restore::RestoreRecord;
use ashlar_controlplane_core::state::volume_limits::VolumeLimitRecord;
use ashlar_proto::reason::{ApiError, Reason};
use ashlar_proto::v1;
use ashlar_types::level::Feature;
use ashlar_types::message::load::IoLimit;
use ashlar_types::{ChunkConfig, codec};
use std::ops::RangeInclusive;
use std::time::Duration;

/// At the lowest limit, a connection's full queue takes ten seconds.
const IOPS: RangeInclusive<u64> = 100..=10_000_000;
/// At the lowest limit, the largest request takes a second.
const BYTES_PER_SECOND: RangeInclusive<u64> = 1 << 20..=100 << 30;
const KEY_BYTES_MAX: usize = 200;

impl Member {
    pub(crate) fn modify_volume(
        &mut self,
        now: Now,
        request: &v1::ModifyVolumeRequest,
    ) -> Result<CallStep, ApiError> {
        let class = Some(request.drive_class.as_str())
            .filter(|class| !class.is_empty())
            .map(classes::stored);
        if request.iops.or(request.bytes_per_second).is_none()
            && request.copies.is_none()
            && class.is_none()
        {
            return Err(api_error::invalid(
                "iops",
                "give iops, bytes_per_second, copies or drive_class",
            ));
        }
        let limits = checked(request.iops, request.bytes_per_second)?;
        let change =
            VolumeChange { copies: request.copies, class: class.map(Into::into), ..limits.into() };
        let parameters: &[&[u8]] = &[request.volume.as_bytes(), &codec::encode(&change)];
        let token = calls::token(&request.client_token, TokenNumber::ModifyVolume, parameters)?;
        if let Some(answer) = self.replayed(token.as_ref())? {
            return Ok(CallStep::Done(self.modified(now, answer)));
        }
        let volume = self.find(&request.volume)?;
        let action = ZoneAction::ModifyVolume { token, volume: volume.id, change };
        self.check_ceilings(&action)?;
        class
            .map(|class| self.check_feature(Feature::HostsAndClasses).and(self.known_class(class)))
            .transpose()?;
        let present = self.state.class_of(volume.id);
        let class = class.unwrap_or(present);
        // Leaving a class needs nothing, and is the way out when it is full.
        let kept = (class != present && !class.is_empty()).then_some(volume.copies_wanted.into());
        request
            .copies
            .or(kept)
            .map(|copies| self.check_copies(now, volume, copies, class))
            .transpose()?;
        if !request.dry_run {
            return Ok(CallStep::commit(action, Self::modified));
        }
        self.check_level(now, &action, false)?;
        let own = limits.applied_to(self.state.own_limits(volume.id));
        let limits = shown(self.state.below_ceiling(&volume.name, own));
        let volume = Some(v1::Volume {
            limits,
            copies_target: request.copies.unwrap_or(0),
            drive_class: class.into(),
            ..self.view(now).volume(volume)
        });
        Ok(CallStep::Done(Reply::ModifyVolume(v1::ModifyVolumeResponse {
            volume,
            dry_run: true,
            revision: None,
        })))
    }

    fn check_copies(
        &self,
        now: Now,
        volume: &VolumeRecord,
        copies: u32,
        class: &str,
    ) -> Result<(), ApiError> {
        let wanted = copies_wanted(if copies == 0 { u32::MAX } else { copies })?;
        self.check_regional_copies(wanted)?;
        let Some(lead) = &self.lead else { return Err(self.not_leader()) };
        if !lead.seen.is_grace_period_over(now.time) {
            return Err(api_error::just_elected());
        }
        let verdicts = liveness::evaluate_nodes(now.time, &self.state, &lead.seen);
        // On the way down writes need both of two replicas for a moment.
        let is_fit = |config: &ChunkConfig| {
            let live = config
                .in_sync
                .iter()
                .filter(|one| verdicts.get(&one.node).is_some_and(Verdict::can_follow));
            wanted > 2 || config.copies_min < 2 || live.count() >= config.copies_wanted.into()
        };
        if !volume.ready || !self.state.volume_configs(volume.id).all(is_fit) {
            let text = "the volume lacks replicas: wait until it is whole (`ashlar volume status`)";
            return Err(
                ApiError::new(Reason::IncorrectState, text).retry_after(Duration::from_secs(1))
            );
        }
        let (space, held) = self.space_for(lead, &verdicts, &volume.name);
        // Its replicas count only once it is applied, so another increase must not be under way.
        if held > 0 && wanted > volume.copies_wanted && !lead.pending.is_empty() {
            return Err(ApiError::new(Reason::IncorrectState, "other changes are being committed")
                .retry_after(Duration::from_millis(200)));
        }
        let room = if wanted > volume.copies_wanted || class != self.state.class_of(volume.id) {
            self.check_host_count(class, wanted)?;
            // With overcommit, both the promise and the data need room.
            let for_data = self
                .state
                .overcommit_percent()
                .map(|_| lead.space_for_volumes(&self.state, &verdicts, &self.options));
            for_data.into_iter().chain([space]).try_for_each(|space| {
                check_room(volume.id, (wanted.into(), class), (&self.state, &lead.seen), space)
            })
        } else {
            Ok(())
        };
        room.map_err(|why| {
            calls::capacity::beside_held(
                ApiError::new(Reason::InsufficientVolumeCapacity, why),
                held,
            )
        })
    }

    fn modified(&self, now: Now, answer: CommandResult) -> Reply {
        let volume = Some(self.view(now).volume(&volume_of(answer)));
        Reply::ModifyVolume(v1::ModifyVolumeResponse { volume, ..Default::default() })
    }
}

pub(crate) fn checked(
    iops: Option<u64>,
    bytes_per_second: Option<u64>,
) -> Result<VolumeLimitRecord, ApiError> {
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

/// The limits, the class and the key that a create asks for, if any.
pub(super) fn requested(
    request: &v1::CreateVolumeRequest,
) -> Result<Option<VolumeChange>, ApiError> {
    let key = request.encryption_key.clone();
    if key.len() > KEY_BYTES_MAX || !key.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(api_error::invalid(
            "encryption_key",
            format!("at most {KEY_BYTES_MAX} printable ASCII characters"),
        ));
    }
    let limits = request.limits.and_then(|limits| shown(limits.into()));
    let limits = limits
        .map(|limits| checked(Some(limits.iops), Some(limits.bytes_per_second)))
        .transpose()?;
    let class =
        Some(classes::stored(&request.drive_class).to_owned()).filter(|class| !class.is_empty());
    Ok((limits.is_some() || class.is_some() || !key.is_empty()).then(|| VolumeChange {
        key,
        class,
        ..limits.unwrap_or_default().into()
    }))
}

/// Adds these and a restore to a create. Without any it stays the command that earlier releases read.
pub(crate) fn extended(
    action: ZoneAction,
    change: Option<VolumeChange>,
    restore: Option<RestoreRecord>,
) -> ZoneAction {
    match (action, change.is_some() || restore.is_some()) {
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
            change,
            restore,
        },
        (action, _) => action,
    }
}

pub(crate) fn shown(limits: IoLimit) -> Option<v1::VolumeLimits> {
    (limits != IoLimit::default()).then(|| limits.into())
}
