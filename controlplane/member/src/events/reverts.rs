//! The events of reverts of both kinds.

use crate::events::record::event;
use ashlar_controlplane_core::state::ZoneState;
use ashlar_controlplane_core::state::command::ZoneAction;
use ashlar_controlplane_core::state::events::EventRecord;
use ashlar_controlplane_core::state::layers::LayerEvent;
use ashlar_controlplane_core::state::layers::reverts::RevertEvent;
use ashlar_proto::v1;
use ashlar_types::VolumeId;
use ashlar_types::layers::local_snapshot_id;
use ashlar_types::level::Feature;

/// The event of a command that was applied, if it begins or ends a revert.
pub(super) fn of(action: &ZoneAction, state: &ZoneState) -> Option<EventRecord> {
    // Events are part of the state, and a member of the release before would not record this one.
    state.level().allows(Feature::RevertOperations).then_some(())?;
    let (id, what) = match action {
        ZoneAction::ChangeLayers { volumes, change, .. }
            if change.event() == LayerEvent::Commit =>
        {
            let id = *volumes.first()?;
            match change.revert_to {
                Some(number) => (id, format!("was reverted to {}", local_name(state, id, number))),
                None => {
                    (id, format!("is being reverted to {}", change.starts_revert.as_ref()?.source))
                }
            }
        }
        ZoneAction::ChangeRevert { volume, change, .. } => match change.event() {
            RevertEvent::Begin => {
                (*volume, format!("is being reverted to {}", change.start.as_ref()?.source))
            }
            RevertEvent::Finish => (*volume, "was reverted, and can be used again".to_owned()),
            RevertEvent::Abandon => {
                (*volume, "was not reverted, and has its old content".to_owned())
            }
            RevertEvent::Attach => return None,
        },
        _ => return None,
    };
    let name = Some(state.volume(id)?.name.clone()).filter(|name| !name.is_empty());
    let text = format!("{} {what}", name.unwrap_or_else(|| id.to_string()));
    Some(EventRecord {
        volume: id.to_string(),
        is_routine: true,
        ..event(v1::EventKind::VolumeRevert, text)
    })
}

fn local_name(state: &ZoneState, id: VolumeId, number: u64) -> String {
    let snapshot = state.layers(id).and_then(|layers| layers.numbered(number).ok());
    match snapshot.filter(|snapshot| !snapshot.name.is_empty()) {
        Some(snapshot) => format!("its local snapshot {}", snapshot.name),
        None => local_snapshot_id(id, number),
    }
}
