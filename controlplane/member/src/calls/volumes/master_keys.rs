//! `ClaimMasterKey` and `RewrapVolumeKey`. The zone sees fingerprints and wrapped keys, and never a usable key.

use crate::errors::api_error;
use crate::methods::Reply;
use crate::step::CallStep;
use crate::text::check_name;
use crate::time::Now;
use crate::zone::Zone;
use ashlar_controlplane_core::state::command::ZoneAction;
use ashlar_controlplane_core::state::modify::VolumeChange;
use ashlar_controlplane_core::state::modify::keys::{KNOWS_MASTER_KEYS, KeyChange};
use ashlar_proto::master_key::{check_fingerprint, check_rewrap};
use ashlar_proto::reason::{ApiError, ErrorReason};
use ashlar_proto::v1;
use ashlar_types::project::project_of;

/// Most projects with a claim.
const CLAIMS_MAX: usize = 10_000;
/// Most projects that `health` names, and most keys of each.
const NAMED_MAX: usize = 10;

/// Adds the fingerprint to the key of a new volume, if every member would store it.
pub(super) fn with_master_key(
    zone: &Zone,
    mut change: Option<VolumeChange>,
    master_key: &str,
) -> Result<Option<VolumeChange>, ApiError> {
    if let Some(change) = change.as_mut().filter(|_| !master_key.is_empty())
        && zone.state.level() >= KNOWS_MASTER_KEYS
    {
        check_fingerprint(master_key)?;
        master_key.clone_into(&mut change.master_key);
    }
    Ok(change)
}

pub(crate) fn claim_master_key(
    zone: &Zone,
    now: Now,
    request: &v1::ClaimMasterKeyRequest,
) -> Result<CallStep, ApiError> {
    let malformed = || api_error::invalid("volume", "write ZONE/NAME");
    let (_, name) = request.volume.split_once('/').ok_or_else(malformed)?;
    check_name(name)?;
    check_fingerprint(&request.master_key)?;
    let project = project_of(name).unwrap_or_default().to_owned();
    let refusal = match zone.state.claimed_master_key(&project) {
        Some(claimed) if claimed != request.master_key => {
            Some(format!("the master key {claimed} exists already"))
        }
        None if zone.state.master_key_claims() >= CLAIMS_MAX => {
            Some(format!("the zone records the keys of at most {CLAIMS_MAX} projects"))
        }
        _ => None,
    };
    refusal.map_or(Ok(()), |why| Err(ErrorReason::KeyNeeded.error(why)))?;
    let master_key = request.master_key.clone();
    let change = KeyChange { master_key, project: project.clone(), ..Default::default() };
    change_key(
        zone,
        now,
        ZoneAction::ChangeKey { volume: None, change },
        request.dry_run,
        move |zone| {
            let master_key = zone.state.claimed_master_key(&project).unwrap_or_default().into();
            Reply::ClaimMasterKey(v1::ClaimMasterKeyResponse { master_key, revision: None })
        },
    )
}

pub(crate) fn rewrap_volume_key(
    zone: &Zone,
    now: Now,
    request: &v1::RewrapVolumeKeyRequest,
) -> Result<CallStep, ApiError> {
    let recycled = zone.find_recycled(&request.volume).map(|(volume, _)| volume);
    let id = recycled.or_else(|_| zone.find(&request.volume))?.id;
    let (wrapped, master_key) = (zone.state.volume_key(id), zone.state.master_key(id));
    let rewrap = request.encryption_key.clone().unwrap_or_default();
    check_rewrap(&rewrap, &request.master_key, (wrapped, master_key))?;
    if zone.state.retired_master_keys(id).any(|retired| retired == request.master_key) {
        let why = format!(
            "the master key {} is retired: make {master_key} this host's current key",
            request.master_key
        );
        return Err(ErrorReason::IncorrectState.error(why));
    }
    let is_done = request.dry_run || (rewrap.to == wrapped && request.master_key == master_key);
    let change = KeyChange {
        master_key: request.master_key.clone(),
        key: rewrap.to,
        key_before: wrapped.to_owned(),
        master_key_before: master_key.to_owned(),
        project: String::new(),
    };
    change_key(
        zone,
        now,
        ZoneAction::ChangeKey { volume: Some(id), change },
        is_done,
        move |zone| {
            let encryption_key = zone.state.volume_key(id).to_owned();
            Reply::RewrapVolumeKey(v1::RewrapVolumeKeyResponse { encryption_key, revision: None })
        },
    )
}

fn change_key(
    zone: &Zone,
    now: Now,
    action: ZoneAction,
    is_done: bool,
    reply: impl FnOnce(&Zone) -> Reply + Send + 'static,
) -> Result<CallStep, ApiError> {
    zone.check_level(now, &action, false)?;
    Ok(match is_done {
        true => CallStep::Done(reply(zone)),
        false => CallStep::commit(action, |zone, _, _| reply(zone)),
    })
}

pub(crate) fn mixed_master_keys(zone: &Zone) -> Vec<String> {
    let mixed = zone.state.mixed_master_keys().into_iter().take(NAMED_MAX);
    let sentences = mixed.map(|(project, keys)| {
        let keys = keys.into_iter().take(NAMED_MAX).collect::<Vec<_>>().join(", ");
        let of = if project.is_empty() { "outside projects" } else { "of project " };
        format!("the volumes {of}{project} need several master keys: {keys}")
    });
    sentences.collect()
}
