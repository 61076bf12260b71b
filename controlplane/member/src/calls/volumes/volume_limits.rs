//! `ModifyVolume`, and the limits and key of a new volume.

use crate::calls::capacity::reservations::{self, check_ceilings, space_for};
use crate::calls::volumes::classes::{self, check_host_count, known_class};
use crate::calls::volumes::parameters::{check_regional_copies, checked_limits, copies_wanted};
use crate::errors::api_error;
use crate::methods::{Reply, TokenNumber};
use crate::step::{CallStep, token, volume_of};
use crate::time::Now;
use crate::view::View;
use crate::view::records::shown_limits;
use crate::zone::Zone;
use ashlar_controlplane_core::liveness::{self, Verdict};
use ashlar_controlplane_core::plan::copies::check_room;
use ashlar_controlplane_core::state::VolumeRecord;
use ashlar_controlplane_core::state::apply::CommandResult;
use ashlar_controlplane_core::state::command::ZoneAction;
use ashlar_controlplane_core::state::modify::VolumeChange;
use ashlar_controlplane_core::state::restore::RestoreRecord;
use ashlar_proto::reason::{ApiError, Reason};
use ashlar_proto::v1;
use ashlar_types::level::Feature;
use ashlar_types::{ChunkConfig, codec};
use std::time::Duration;

const KEY_BYTES_MAX: usize = 200;

pub(crate) fn modify_volume(
    zone: &Zone,
    now: Now,
    request: &v1::ModifyVolumeRequest,
) -> Result<CallStep, ApiError> {
    let class =
        Some(request.drive_class.as_str()).filter(|class| !class.is_empty()).map(classes::stored);
    if request.iops.or(request.bytes_per_second).is_none()
        && request.copies.is_none()
        && class.is_none()
    {
        return Err(api_error::invalid(
            "iops",
            "give iops, bytes_per_second, copies or drive_class",
        ));
    }
    let limits = checked_limits(request.iops, request.bytes_per_second)?;
    let change =
        VolumeChange { copies: request.copies, class: class.map(Into::into), ..limits.into() };
    let parameters: &[&[u8]] = &[request.volume.as_bytes(), &codec::encode(&change)];
    let token = token(&request.client_token, TokenNumber::ModifyVolume, parameters)?;
    if let Some(answer) = zone.replayed(token.as_ref())? {
        return Ok(CallStep::Done(modified(zone, now, answer)));
    }
    let volume = zone.find(&request.volume)?;
    let action = ZoneAction::ModifyVolume { token, volume: volume.id, change };
    check_ceilings(zone, &action)?;
    class
        .map(|class| zone.check_feature(Feature::HostsAndClasses).and(known_class(zone, class)))
        .transpose()?;
    let present = zone.state.class_of(volume.id);
    let class = class.unwrap_or(present);
    // Leaving a class needs nothing, and is the way out when it is full.
    let kept = (class != present && !class.is_empty()).then_some(volume.copies_wanted.into());
    request
        .copies
        .or(kept)
        .map(|copies| check_copies(zone, now, volume, copies, class))
        .transpose()?;
    if !request.dry_run {
        return Ok(CallStep::commit(action, modified));
    }
    zone.check_level(now, &action, false)?;
    let own = limits.applied_to(zone.state.own_limits(volume.id));
    let limits = shown_limits(zone.state.below_ceiling(&volume.name, own));
    let volume = Some(v1::Volume {
        limits,
        copies_target: request.copies.unwrap_or(0),
        drive_class: class.into(),
        ..View::new(now, zone).volume(volume)
    });
    Ok(CallStep::Done(Reply::ModifyVolume(v1::ModifyVolumeResponse {
        volume,
        dry_run: true,
        revision: None,
    })))
}

fn check_copies(
    zone: &Zone,
    now: Now,
    volume: &VolumeRecord,
    copies: u32,
    class: &str,
) -> Result<(), ApiError> {
    let wanted = copies_wanted(if copies == 0 { u32::MAX } else { copies })?;
    check_regional_copies(zone, wanted)?;
    let Some(lead) = &zone.lead else { return Err(zone.not_leader()) };
    if !lead.seen.is_grace_period_over(now.time) {
        return Err(api_error::just_elected());
    }
    let verdicts = liveness::evaluate_nodes(now.time, &zone.state, &lead.seen);
    // On the way down writes need both of two replicas for a moment.
    let is_fit = |config: &ChunkConfig| {
        let live = config
            .in_sync
            .iter()
            .filter(|one| verdicts.get(&one.node).is_some_and(Verdict::can_follow));
        wanted > 2 || config.copies_min < 2 || live.count() >= config.copies_wanted.into()
    };
    if !volume.ready || !zone.state.volume_configs(volume.id).all(is_fit) {
        let text = "the volume lacks replicas: wait until it is whole (`ashlar volume status`)";
        return Err(ApiError::new(Reason::IncorrectState, text).retry_after(Duration::from_secs(1)));
    }
    let (space, held) = space_for(zone, lead, &verdicts, &volume.name);
    // Its replicas count only once it is applied, so another increase must not be under way.
    if held > 0 && wanted > volume.copies_wanted && !lead.pending.is_empty() {
        return Err(ApiError::new(Reason::IncorrectState, "other changes are being committed")
            .retry_after(Duration::from_millis(200)));
    }
    let room = if wanted > volume.copies_wanted || class != zone.state.class_of(volume.id) {
        check_host_count(zone, class, wanted)?;
        // With overcommit, both the promise and the data need room.
        let for_data = zone
            .state
            .overcommit_percent()
            .map(|_| lead.space_for_volumes(&zone.state, &verdicts, &zone.options));
        for_data.into_iter().chain([space]).try_for_each(|space| {
            check_room(volume.id, (wanted.into(), class), (&zone.state, &lead.seen), space)
        })
    } else {
        Ok(())
    };
    room.map_err(|why| {
        reservations::beside_held(ApiError::new(Reason::InsufficientVolumeCapacity, why), held)
    })
}

fn modified(zone: &Zone, now: Now, answer: CommandResult) -> Reply {
    let volume = Some(View::new(now, zone).volume(&volume_of(answer)));
    Reply::ModifyVolume(v1::ModifyVolumeResponse { volume, ..Default::default() })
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
    let limits = request.limits.and_then(|limits| shown_limits(limits.into()));
    let limits = limits
        .map(|limits| checked_limits(Some(limits.iops), Some(limits.bytes_per_second)))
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
