//! Makes the record in which an event is stored.

use ashlar_controlplane_core::describe::events::ZoneEvent;
use ashlar_controlplane_core::state::events::EventRecord;
use ashlar_proto::v1;

pub(super) fn event(kind: v1::EventKind, text: String) -> EventRecord {
    EventRecord { kind: kind.into(), text, ..Default::default() }
}

pub(super) fn record(ZoneEvent { kind, node, volume, text }: ZoneEvent) -> EventRecord {
    let (node, volume) =
        (node.map_or(0, |node| node.0), volume.map(|id| id.to_string()).unwrap_or_default());
    EventRecord { kind: kind as i32, node, volume, text, ..Default::default() }
}
