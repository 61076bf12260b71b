//! Volumes that are being restored: who may attach them, and what their attachments report.

use crate::errors::{self, api_error};
use crate::methods::Reply;
use crate::reports::restores::shown_restore;
use crate::step::CallStep;
use crate::text::cut;
use crate::zone::Zone;
use crate::zone::leadership::leading;
use ashlar_controlplane_core::state::VolumeRecord;
use ashlar_controlplane_core::state::apply::CommandRefusal;
use ashlar_controlplane_core::state::command::ZoneAction;
use ashlar_controlplane_core::state::restore::{RestoreChange, RestoreRecord, RestoreRefusal};
use ashlar_proto::reason::{ApiError, Reason};
use ashlar_proto::v1;
use ashlar_types::level::{Feature, FeatureLevel};
use ashlar_types::restore::Bitmap;
use ashlar_types::{Geometry, VolumeId};

/// Longest id of a snapshot.
const SOURCE_BYTES_MAX: usize = 200;
/// Why a restore whose parts are all present does not finish.
const EARLIER_CLIENT: &str =
    "its client is of an earlier release, and cannot finish it; detach the volume for a moment";

pub(crate) fn report_restore(
    zone: &mut Zone,
    request: &v1::ReportRestoreRequest,
) -> Result<CallStep, ApiError> {
    let volume = zone.find_attached(&request.volume)?;
    let (id, generation) = (volume.id, volume.generation);
    if generation.0 != request.generation {
        let refusal = CommandRefusal::OtherGeneration { current: generation };
        return Err(errors::refusal(&refusal, Some(id)));
    }
    let Some(restore) = zone.state.restoring(id) else {
        return Ok(CallStep::Done(restore_reported(zone, id)));
    };
    let is_filled = restore.prepared && request.absent_bytes == Some(0);
    let finished = is_filled && (request.prepared || !restore.has_header);
    // Only a prepared volume is attached, which a rescued control plane may have missed.
    let is_prepared = request.prepared || volume.attachment.is_some();
    if finished || (is_prepared && !restore.prepared) {
        let change = RestoreChange { generation: generation.0, finished };
        let action = ZoneAction::AdvanceRestore { volume: id, change };
        return Ok(CallStep::commit(action, move |zone, _, _| restore_reported(zone, id)));
    }

    let waits_for = cut(if is_filled { EARLIER_CLIENT } else { &request.waits_for });
    let progress = leading(&mut zone.lead).restores.entry(id).or_default();
    progress.on_report(generation, request.absent_bytes, waits_for);
    Ok(CallStep::Done(restore_reported(zone, id)))
}

fn restore_reported(zone: &Zone, id: VolumeId) -> Reply {
    let known = zone.lead.as_ref().map(|lead| &lead.restores);
    let restore =
        zone.state.volume(id).and_then(|volume| shown_restore(volume, &zone.state, known));
    Reply::ReportRestore(v1::ReportRestoreResponse { restore, revision: None })
}

pub(super) fn check_restore_role(
    zone: &Zone,
    volume: &VolumeRecord,
    role: v1::RestoreRole,
) -> Result<(), ApiError> {
    let allowed = match role {
        v1::RestoreRole::Filler => zone.state.check_filler(volume),
        v1::RestoreRole::Unspecified if zone.state.restoring(volume.id).is_some() => {
            Err(CommandRefusal::Restore(RestoreRefusal::Unfinished))
        }
        v1::RestoreRole::Unspecified | v1::RestoreRole::Client => {
            zone.state.check_attach_in_restore(volume).map_err(CommandRefusal::Restore)
        }
    };
    allowed.map_err(|refusal| errors::refusal(&refusal, Some(volume.id)))
}

/// The stored geometry of a new volume, and its restore if it has a source.
pub(super) fn requested(
    source: &str,
    visible: Geometry,
    level: FeatureLevel,
) -> Result<(Geometry, Option<RestoreRecord>), ApiError> {
    if source.is_empty() {
        return Ok((visible, None));
    }
    if source.len() > SOURCE_BYTES_MAX || !source.bytes().all(|byte| byte.is_ascii_graphic()) {
        let problem = format!("at most {SOURCE_BYTES_MAX} printable ASCII characters");
        return Err(api_error::invalid("restore_source", problem));
    }
    let has_header = level.allows(Feature::RestoreHeaders);
    let stored = Bitmap::stored_bytes(visible.size_bytes(), has_header);
    let stored = Geometry::new(stored, visible.chunk_bytes()).map_err(|error| {
        let problem = format!("a restore needs hidden blocks after the volume's end, but {error}");
        ApiError::field(Reason::UnsupportedSize, "size_bytes", problem)
    })?;
    let (source, size_bytes) = (source.to_owned(), visible.size_bytes());
    Ok((stored, Some(RestoreRecord { source, size_bytes, has_header, ..Default::default() })))
}
