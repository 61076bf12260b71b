//! Which configurations a node is sent, and in which order.

use super::*;
use crate::nodes::due::DueOrders;
use crate::nodes::relay::Relay;
use ashlar_controlplane_core::liveness::observe::Observations;
use ashlar_controlplane_core::state::command::{
    ErrorAfter, NodeRecord, Placement, StoreLocation, ZoneAction,
};
use ashlar_controlplane_core::state::modify::VolumeChange;
use ashlar_controlplane_core::state::volume_limits::VolumeLimitRecord;
use ashlar_types::ControlTerm;
use ashlar_types::message::load::IoLimit;
use ashlar_types::{Epoch, Geometry, VolumeId};

/// A volume of so many chunks, to be created on node 1.
fn creation(number: u128, chunks: u32) -> ZoneAction {
    let place = StoreLocation { node: NodeId(1), store: StoreId(1) };
    ZoneAction::CreateVolume {
        token: None,
        volume: VolumeId { zone: "a".parse().unwrap(), uuid: number },
        name: format!("v{number}"),
        geometry: Geometry::new(u64::from(chunks) * 64 * MIB, 64 * MIB).unwrap(),
        copies_wanted: 1,
        copies_min: 1,
        placement: Placement(vec![vec![place]; chunks as usize]),
        error_after: ErrorAfter::default(),
    }
}

fn commit(state: &mut ZoneState, actions: [ZoneAction; 2]) {
    for action in actions {
        state.apply(&ZoneCommand { at_millis: 1, action }).answer.unwrap();
    }
}

/// A node that holds so many chunks.
fn zone(chunks: u32) -> ZoneState {
    let mut state = ZoneState::new("a".parse().unwrap());
    let node = NodeRecord::from(&registration(1));
    commit(&mut state, [ZoneAction::RegisterNode { node }, creation(1, chunks)]);
    state
}

/// The node's report for a chunk that it knows.
fn serving(config: &ChunkConfig) -> ReplicaReport {
    ReplicaReport {
        chunk: config.chunk,
        replica: config.primary,
        adopted: config.epoch,
        generation: config.generation,
        state: ReplicaState::Serving,
    }
}

/// The chunks sent to the node in this many messages, given its reports so far.
fn told(due: &mut DueOrders, state: &ZoneState, seen: &Observations, messages: usize) -> Vec<u32> {
    let mut chunks = Vec::new();
    let has_adopted = |config: &ChunkConfig| seen.has_reported_adoption(NodeId(1), config);
    let told = due.send_batch(state, NodeId(1), messages, has_adopted, |message| {
        let ControlDown::Configs(configs) = message else { panic!("{message:?}") };
        chunks.extend(configs.iter().map(|config| config.chunk.index.0));
    });
    assert!(told <= messages);
    chunks
}

#[test]
fn what_changes_while_a_node_is_told_everything_does_not_wait_for_the_rest() {
    let (state, seen) = (zone(1_000), Observations::new(Time::ZERO));
    let mut due = DueOrders::everything();
    let mut first = told(&mut due, &state, &seen, 1);
    assert!(first.len() < 500, "{} at once", first.len());
    let last = state.configs().last().unwrap().chunk;
    due.configs.insert(last);
    assert_eq!(told(&mut due, &state, &seen, 1), [999]);
    first.extend(told(&mut due, &state, &seen, 100));
    assert_eq!(first, (0..1_000).collect::<Vec<u32>>(), "each of them once");
    assert!(due.is_empty());
}

#[test]
fn a_node_that_was_restarted_is_told_only_what_it_does_not_say_to_have_adopted() {
    let (state, mut seen) = (zone(1_000), Observations::new(Time::ZERO));
    let mut due = DueOrders::everything();
    let early = told(&mut due, &state, &seen, 1).len();
    let missed = [900, 901];
    let report = |config: &ChunkConfig| {
        let is_missed = missed.contains(&config.chunk.index.0);
        ReplicaReport {
            adopted: if is_missed { Epoch(0) } else { config.epoch },
            ..serving(config)
        }
    };
    assert!(!seen.on_reports(&state, NodeId(1), state.configs().map(report).collect()));
    assert!(early < 900);
    assert_eq!(told(&mut due, &state, &seen, 100), missed);
    assert!(due.is_empty());
    let changed = state.configs().next().unwrap().chunk;
    due.configs.insert(changed);
    assert_eq!(told(&mut due, &state, &seen, 1), [0], "it may have been told before it said so");
}

#[test]
fn a_node_with_many_replicas_is_told_no_further_than_it_has_reported_until_it_reports_no_more() {
    let (mut state, mut seen) = (zone(1_000), Observations::new(Time::ZERO));
    commit(&mut state, [creation(2, 1_000), creation(3, 5)]);
    let at = Time::from_millis;
    let mut due = DueOrders::for_new_stream(at(0), &state, NodeId(1));
    assert_eq!(told(&mut due, &state, &seen, 100), [0_u32; 0]);
    due.configs.insert(state.configs().last().unwrap().chunk);
    assert_eq!(told(&mut due, &state, &seen, 100), [4], "what changes waits for no report");
    // The last volume was made while it was away, and so were two other replicas.
    for (volume, lacks, millis) in [(1, 7, 1_000), (2, 300, 2_000)] {
        let is_held = |config: &&ChunkConfig| {
            config.chunk.volume.uuid == volume && config.chunk.index.0 != lacks
        };
        let reports: Vec<_> = state.configs().filter(is_held).map(serving).collect();
        due.check_stalled_reports(at(millis));
        due.on_reports(at(millis), &reports);
        assert!(!seen.on_reports(&state, NodeId(1), reports));
        assert_eq!(told(&mut due, &state, &seen, 100), [lacks]);
    }
    due.check_stalled_reports(at(3_499));
    assert_eq!(told(&mut due, &state, &seen, 100), [0_u32; 0]);
    due.check_stalled_reports(at(3_500));
    assert_eq!(told(&mut due, &state, &seen, 100), [0, 1, 2, 3, 4]);
    assert!(due.is_empty());
}

/// Write acknowledgements share this link, which may have only 10 Mbit/s.
#[test]
fn a_node_without_its_primary_network_is_told_little_at_a_time_and_of_chunks_in_use_first() {
    let mut state = zone(2_000);
    let volume = VolumeId { zone: state.zone(), uuid: 2 };
    let client_name = "client".into();
    let attach = ZoneAction::Attach { token: None, volume, client_name, force: false };
    commit(&mut state, [creation(2, 10), attach]);
    commit(&mut state, [creation(3, 10), creation(4, 10)]);
    let mut seen = Observations::new(Time::ZERO);
    // It has readers, and is not attached.
    let read = VolumeId { uuid: 4, ..volume };
    seen.on_map_lookup(Time::ZERO, read);
    let mut relay = Relay::new(SessionKey(1), NodeId(2), Time::ZERO);
    let mut told = |seen: &Observations, millis| -> Vec<ChunkId> {
        let now = Now { time: Time::from_millis(millis), wall_millis: 0 };
        let mut out = Vec::new();
        relay.flush(now, (NodeId(1), ControlTerm(1)), &state, seen, 100, &mut out);
        let chunks = |output| {
            let MemberOutput::Node { message: ControlDown::Relay { message, .. }, .. } = output
            else {
                panic!("{output:?}")
            };
            let ControlDown::Configs(configs) = *message else { panic!("{message:?}") };
            configs.into_iter().map(|config| config.chunk)
        };
        out.into_iter().flat_map(chunks).collect()
    };
    let mut chunks = told(&seen, 1);
    let is_used = |chunk: &ChunkId| [volume, read].contains(&chunk.volume);
    assert!(chunks.len() <= 128 && chunks[..20].iter().all(is_used));
    chunks.extend((1..=20).flat_map(|tick| told(&seen, tick * 50)));
    assert!(chunks.len() <= 128 + 512, "{} in a second", chunks.len());
    // The peer reaches it by the primary network now.
    seen.on_heartbeat(
        Time::ZERO,
        NodeId(2),
        Heartbeat { peers: evidence(2, 9), ..Heartbeat::default() },
    );
    chunks.extend(told(&seen, 1_001));
    assert_eq!((chunks.len(), chunks.into_iter().collect::<BTreeSet<_>>().len()), (2_030, 2_030));
}

#[test]
fn a_node_that_was_away_is_told_that_a_limit_was_removed_and_a_delete_leaves_no_record() {
    let (mut state, mut seen) = (zone(3), Observations::new(Time::ZERO));
    let volume = state.configs().next().unwrap().chunk.volume;
    let limits =
        [100, 0].map(|iops| VolumeLimitRecord { iops: Some(iops), bytes_per_second: None });
    commit(
        &mut state,
        limits.map(|limits| ZoneAction::ModifyVolume {
            token: None,
            volume,
            change: VolumeChange::from(limits),
        }),
    );
    let mut state = ZoneState::from_snapshot(volume.zone, &state.to_snapshot()).unwrap();
    assert!(!seen.on_reports(&state, NodeId(1), state.configs().map(serving).collect()));
    let mut due = DueOrders::everything();
    assert!(told(&mut due, &state, &seen, 1).is_empty());
    assert_eq!(due.take_limits(&state), [(volume, IoLimit::default())]);

    let action = ZoneAction::DeleteVolume { token: None, volume, force: false };
    let changed = state.apply(&ZoneCommand { at_millis: 1, action }).changed;
    assert!(
        changed.iter().any(|key| matches!(key, Key::Record(..)) && key.volume() == Some(volume))
    );
    assert_eq!(state.volume_limits(volume), None);
}
