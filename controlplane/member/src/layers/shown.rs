//! `ListLocalSnapshots`, and the health of layers.

use crate::calls::volumes::unknown_clones::{clone_doubt, end_of_silence, end_of_unlinked};
use crate::errors::api_error;
use crate::layers::sizes::LayerSizes;
use crate::methods::Reply;
use crate::step::CallStep;
use crate::time::Now;
use crate::view::snapshots::{broken_link, is_layer_lost, shown_local, upkeep};
use crate::zone::Zone;
use ashlar_controlplane_core::plan::adopt::CloneDoubt;
use ashlar_controlplane_core::state::VolumeRecord;
use ashlar_proto::reason::ApiError;
use ashlar_proto::v1;
use std::time::Duration;

const PAGE_VOLUMES: usize = 64;
const FAULTS_MAX: usize = 8;
const REVERT_LATE_AFTER: Duration = Duration::from_secs(10);
const MERGE_LATE_AFTER: Duration = Duration::from_secs(6 * 3_600);

pub(crate) fn count(number: usize) -> u32 {
    number.try_into().unwrap_or(u32::MAX)
}

pub(crate) fn list_local_snapshots(
    zone: &Zone,
    layer_sizes: &LayerSizes,
    request: &v1::ListLocalSnapshotsRequest,
) -> Result<CallStep, ApiError> {
    let (state, mut reply) = (&zone.state, v1::ListLocalSnapshotsResponse::default());
    let snapshots =
        |volume: &VolumeRecord| state.layers(volume.id).map_or(&[][..], |it| &it.snapshots);
    let volumes: Vec<_> = if request.volume.is_empty() {
        let after = Some(&request.page_token)
            .filter(|token| !token.is_empty())
            .map(|token| token.parse())
            .transpose();
        let after =
            after.map_err(|_| api_error::invalid("page_token", "not from an earlier answer"))?;
        let listed = state.volumes_after(after).filter(|it| state.recycled(it.id).is_none());
        listed.filter(|it| !snapshots(it).is_empty()).take(PAGE_VOLUMES).collect()
    } else {
        let volume = zone
            .find_recycled(&request.volume)
            .map(|(it, _)| it)
            .or_else(|_| zone.find(&request.volume))?;
        if state.check_not_reverting(volume.id).is_err() {
            let open = zone.lead.as_ref().and_then(|lead| lead.layers.open_chunks(volume.id));
            reply.chunks_to_revert = count(open.unwrap_or(0).max(1));
        }
        reply.merging =
            upkeep(zone, volume.id).is_some_and(|known| known.unfinished_since.is_some());
        vec![volume]
    };
    reply.next_page_token =
        volumes.get(PAGE_VOLUMES - 1).map(|last| last.id.to_string()).unwrap_or_default();
    let clones = state.clones();
    for (volume, one) in
        volumes.into_iter().flat_map(|it| snapshots(it).iter().map(move |one| (it, one)))
    {
        let users = clones
            .get(&volume.id)
            .into_iter()
            .flatten()
            .filter(|(_, base)| base.number == one.number);
        let used_by: Vec<_> = users.map(|(clone, _)| clone.to_string()).collect();
        let frees_bytes =
            if used_by.is_empty() { layer_sizes.freed_by(zone, volume.id, one) } else { Some(0) };
        reply.snapshots.push(v1::Snapshot {
            used_by,
            frees_bytes,
            ..shown_local(zone, volume, one)
        });
    }
    Ok(CallStep::Done(Reply::ListLocalSnapshots(reply)))
}

pub(crate) fn with_layers(zone: &Zone, now: Now, mut health: v1::ZoneHealth) -> v1::ZoneHealth {
    let doubt = clone_doubt(zone, now);
    if let CloneDoubt::Silent(node) = doubt
        && zone.state.layered_volumes().any(|(id, it)| it.last > 0 && doubt.covers(&zone.state, id))
    {
        health.layer_faults.push(format!(
            "since the rescue, deleted local snapshots and their volumes keep their space: {}",
            end_of_silence(node)
        ));
    }
    if let CloneDoubt::Unlinked(clone) = doubt {
        health.layer_faults.push(end_of_unlinked(clone));
    }
    for (id, layers) in zone.state.layered_volumes() {
        health.local_snapshots += count(layers.snapshots.len());
        health.linked_clones += u32::from(layers.base.is_some());
        let mut note = |what: &str| {
            let name =
                zone.state.volume(id).map(|it| it.name.clone()).filter(|name| !name.is_empty());
            let has_room = health.layer_faults.len() < FAULTS_MAX;
            health
                .layer_faults
                .extend(has_room.then(|| format!("{} {what}", name.unwrap_or(id.to_string()))));
        };
        if layers.snapshots.iter().any(|one| is_layer_lost(zone, id, one.number)) {
            note("has local snapshots that were lost in a salvage or rescue");
        }
        broken_link(zone, id).into_iter().for_each(&mut note);
        match upkeep(zone, id).and_then(|it| it.unfinished_since).map(|since| now.time.since(since))
        {
            Some(age) if layers.reverting_to.is_some() && age >= REVERT_LATE_AFTER => {
                note("has chunks that have not followed its revert")
            }
            Some(age) if age >= MERGE_LATE_AFTER => {
                note("has not freed its deleted local snapshots for hours")
            }
            _ => {}
        }
    }
    health
}
