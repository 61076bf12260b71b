//! Snapshots: their bytes, and changes while they are being built.

use super::*;
use ashlar_controlplane_core::state::SNAPSHOT_VERSION;
use ashlar_controlplane_core::state::raft_snapshot::SnapshotDraft;
use std::time::Duration;

/// All entries, each key and value length-prefixed: the format that every release reads.
fn bytes_of(state: &ZoneState) -> Vec<u8> {
    let mut bytes = SNAPSHOT_VERSION.to_le_bytes().to_vec();
    for part in state.entries().flat_map(|(key, value)| [key, value]) {
        bytes.extend(u32::try_from(part.len()).unwrap().to_le_bytes());
        bytes.extend(part);
    }
    bytes
}

#[test]
fn a_snapshot_that_is_made_while_the_state_changes_is_one_of_its_end() {
    // Try every point of progress at which an entry can be changed, deleted or added.
    for at_once in 1..=24 {
        let mut zone = Zone::new();
        for name in ["a", "b", "c"] {
            zone.create(Some(name), name).unwrap();
        }
        let mut draft = SnapshotDraft::default();
        let force = true;
        let delete =
            |volume| ZoneAction::DeleteVolume { token: None, volume: volume_id(volume), force };
        let mut first = zone.creation("before all others");
        if let ZoneAction::CreateVolume { volume, .. } = &mut first {
            *volume = volume_id(0);
        }
        let (volume, client_name) = (volume_id(1), String::from("client"));
        let attach = ZoneAction::Attach { token: None, volume, client_name, force };
        for action in [attach, delete(2), first, delete(1)] {
            draft.write_more(&zone.state, at_once);
            let applied = zone.apply(action);
            applied.answer.unwrap();
            draft.on_changed(&applied.changed);
        }
        // Some replicas are erased, and the tokens expire.
        for _ in 0..2 {
            draft.write_more(&zone.state, at_once);
            zone.now = zone.now + Duration::from_secs(13 * 60 * 60);
            let replicas = zone.state.erasures().step_by(5).collect();
            draft.on_changed(&zone.apply(ZoneAction::Forget { replicas }).changed);
        }
        let made = draft.finish(&zone.state).into_bytes();
        assert!(made == bytes_of(&zone.state), "{at_once} at once");
        assert!(zone.state.to_snapshot() == made);
    }
}

/// Calls are answered between the parts.
#[test]
fn a_snapshot_is_made_in_parts_however_much_there_is_to_erase() {
    let mut zone = Zone::with_volume();
    let replica = zone.config(0).primary;
    for index in (0..1_000).map(ChunkIndex) {
        zone.state.force_erasure(ChunkId { volume: volume_id(9), index }, replica);
    }
    let mut draft = SnapshotDraft::default();
    let parts = (1..).find(|_| draft.write_more(&zone.state, 100));
    assert_eq!(parts, Some(11), "four chunks, four nodes and these");
}
