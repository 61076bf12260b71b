//! Operations and schedules, with workers that report, fail or fall silent, and leaders that die.

use super::*;
use ashlar_controlplane_core::state::operation::FINISHED_KEPT;
use ashlar_controlplane_core::state::operation::kinds::KINDS;
use prost::Message;
use v1::OperationState::{Cancelled, DeadLetter, Failed, Pending, Running, Succeeded};
use v1::report_operation_request::Report;

type Claim = (v1::Operation, u32);

fn done(output: &str) -> Report {
    Report::Done(v1::StepDone { output: output.into(), result: output.into() })
}

fn failed(permanent: bool) -> Report {
    Report::Failed(v1::StepFailed { error: "no".into(), permanent })
}

fn progress(done: u64) -> Report {
    Report::Progress(v1::OperationProgress { done, ..Default::default() })
}

impl World {
    pub(super) fn settled(seed: u64) -> Self {
        let mut world = Self::new(seed);
        world.settle();
        world
    }

    fn begin(&mut self, kind: &str, subject: &str) -> String {
        let token = format!("start-{}", self.next);
        let reply = ask!(
            self,
            StartOperation { kind: kind, subject: subject, parameters: *b"p", client_token: token }
        );
        reply.unwrap().operation.unwrap().id
    }

    fn try_claim(&mut self) -> Option<Claim> {
        let worker = v1::WorkerStatus { name: "w".into(), ..Default::default() };
        let reply = ask!(self, ClaimOperation { worker: worker }).unwrap();
        Some((reply.operation?, reply.attempt))
    }

    fn claim(&mut self) -> Claim {
        let mut claim = None;
        self.until("a step is due", |world| {
            claim = world.try_claim();
            claim.is_some()
        });
        claim.unwrap()
    }

    /// Whether the worker is told to stop.
    fn report(&mut self, (operation, attempt): &Claim, report: Report) -> bool {
        ask!(self, ReportOperation { operation: &operation.id, attempt: *attempt, report: report })
            .unwrap()
            .stop
    }

    fn operation(&mut self, id: &str) -> v1::Operation {
        ask!(self, GetOperation { operation: id }).unwrap().operation.unwrap()
    }

    fn operations(&mut self) -> Vec<v1::Operation> {
        ask!(self, ListOperations {}).unwrap().operations
    }

    fn exhaust(&mut self, id: &str) {
        while self.operation(id).state() != DeadLetter {
            let claim = self.claim();
            self.report(&claim, failed(false));
        }
    }

    pub(super) fn pass(&mut self, seconds: u64) {
        (0..seconds * 1_000 / TICK_MILLIS).for_each(|_| self.tick());
    }

    /// Kills the leader, which has just taken this call, once the others have got so many of its messages.
    pub(super) fn replace_leader(&mut self, during: Option<(Request, usize)>) {
        let leader = self.serving().unwrap();
        if let Some((request, messages)) = during {
            self.call(leader, request, 5_000);
            self.wire.truncate(messages);
        }
        self.crash(leader);
        self.until("another leader", |world| world.serving().is_some());
        self.start(leader);
    }
}

#[test]
fn the_leader_dies_at_every_step_of_every_kind_and_nothing_is_lost() {
    let mut world = World::settled(301);
    for kind in KINDS {
        // The last round succeeds; each other one fails for good at another step.
        for fails_at in 0..=kind.steps.len() {
            let id = world.begin(kind.name, "s");
            let undo = kind.compensation.iter().filter(|_| fails_at < kind.steps.len());
            for (index, step) in kind.steps.iter().take(fails_at + 1).chain(undo).enumerate() {
                world.replace_leader(None);
                let claim = world.claim();
                let outputs: Vec<_> = claim.0.steps.iter().filter(|step| step.done).collect();
                assert_eq!((&*claim.0.step, outputs.len()), (step.name, index.min(fails_at)));
                assert!(outputs.iter().all(|step| step.output == step.name.as_bytes()));
                assert_eq!(claim.0.parameters, b"p");
                world.replace_leader(None);
                assert!(!world.report(&claim, progress(1)), "the claim outlives the leader");
                let end = if index == fails_at { failed(true) } else { done(step.name) };
                let (operation, attempt, report) = (id.clone(), claim.1, Some(end.clone()));
                let request = Request::ReportOperation(v1::ReportOperationRequest {
                    operation,
                    attempt,
                    report,
                });
                world.replace_leader(Some((request, (index + fails_at) % 3)));
                assert!(world.report(&claim, end));
            }
            let ended = world.operation(&id);
            assert_eq!(ended.state(), if fails_at < kind.steps.len() { Failed } else { Succeeded });
            assert!(
                ended.history.iter().zip(1..).all(|(one, number)| one.attempt == number),
                "{ended:?}"
            );
        }
    }
}

#[test]
fn polls_and_progress_write_no_entry_and_only_a_silent_or_stalled_worker_loses_its_step() {
    let mut world = World::settled(302);
    let id = world.begin("volume-restore", "s");
    let first = world.claim();
    // Until the leader has recorded its own election.
    world.pass(2);
    let entries = |world: &World| world.status(world.serving().unwrap()).last;
    let before = entries(&world);
    for second in 0..130 {
        assert!(!world.report(&first, progress(second)) && world.try_claim().is_none());
        world.pass(1);
    }
    assert_eq!((entries(&world), world.operation(&id).progress.unwrap().done), (before, 129));
    let second = world.claim();
    assert!(world.report(&first, progress(0)) && world.report(&first, done("late")));
    assert_eq!((world.operation(&id).state(), &*second.0.step), (Running, "pin"));
    world.until("the deadline", |world| world.report(&second, progress(0)));
    let errors: Vec<_> = world.operation(&id).history.into_iter().map(|one| one.error).collect();
    assert_eq!(errors, ["the worker was silent for 5 s", "the step made no progress for 120 s"]);
}

#[test]
fn of_two_simultaneous_claims_one_gets_the_step() {
    let mut world = World::settled(303);
    world.begin("snapshot-verify", "s");
    let worker = Some(v1::WorkerStatus { name: "w".into(), ..Default::default() });
    let claim = Request::ClaimOperation(v1::ClaimOperationRequest { worker, ..Default::default() });
    let calls = [(); 2].map(|()| world.call(world.serving().unwrap(), claim.clone(), 5_000));
    world.pass(1);
    let got = calls.map(|call| matches!(&world.answers[&call], Ok(Reply::ClaimOperation(reply)) if reply.operation.is_some()));
    assert_eq!(got, [true, false]);
}

#[test]
fn a_dead_letter_keeps_its_history_blocks_nothing_and_is_redriven_or_discarded() {
    let mut world = World::settled(304);
    let id = world.begin("snapshot-create", "s");
    world.exhaust(&id);
    assert_eq!(world.operation(&id).history.len(), 5);
    assert_eq!(ask!(world, GetStatus {}).unwrap().operations.unwrap().dead_letters, 1);
    let later = world.begin("snapshot-create", "s");
    let claim = world.claim();
    assert_eq!(claim.0.id, later);
    assert_eq!(
        ask!(world, RedriveOperation { operation: &later }).unwrap_err().reason,
        Reason::IncorrectState
    );
    let redriven = ask!(world, RedriveOperation { operation: &id }).unwrap().operation.unwrap();
    assert_eq!((redriven.state(), redriven.waits_for), (Pending, later));
    world.report(&claim, done(""));
    world.exhaust(&id);
    let discarded = ask!(world, DiscardOperation { operation: &id }).unwrap().operation.unwrap();
    assert_eq!((discarded.state(), &*discarded.step), (Pending, "abort"));
    world.exhaust(&id);
    assert_eq!(
        ask!(world, DiscardOperation { operation: &id }).unwrap().operation.unwrap().state(),
        Cancelled
    );
}

#[test]
fn a_cancelled_step_is_stopped_before_it_is_undone() {
    let mut world = World::settled(305);
    let ids = [(); 2].map(|()| world.begin("snapshot-copy", "s"));
    let claim = world.claim();
    let states = ids.each_ref().map(|id| {
        ask!(world, CancelOperation { operation: id }).unwrap().operation.unwrap().state()
    });
    assert_eq!(states, [Pending, Cancelled], "the second has nothing to undo");
    assert!(world.report(&claim, progress(1)) && world.try_claim().is_none());
    let undo = world.claim();
    assert!(undo.0.compensating && world.report(&undo, done("")));
    assert_eq!(world.operation(&ids[0]).state(), Cancelled);
}

#[test]
fn operations_run_in_order_and_within_bounds_and_finished_ones_are_pruned() {
    let mut world = World::settled(306);
    let ids = ["a", "a", "b", "c"].map(|subject| world.begin("snapshot-verify", subject));
    let claims = [world.claim(), world.claim()];
    assert_eq!(([&claims[0].0.id, &claims[1].0.id], world.try_claim()), ([&ids[0], &ids[2]], None));
    world.report(&claims[0], done(""));
    assert_eq!(world.claim().0.id, ids[1]);
    for _ in 0..FINISHED_KEPT + 10 {
        let id = world.begin("snapshot-copy", "s");
        ask!(world, CancelOperation { operation: id }).unwrap();
    }
    assert_eq!(world.operations().len(), FINISHED_KEPT + 3);
    assert_eq!(
        ask!(world, GetOperation { operation: &ids[0] }).unwrap_err().reason_name(),
        "OPERATION_NOT_FOUND"
    );
}

#[test]
fn a_start_is_checked_takes_effect_once_and_needs_the_feature_level() {
    let start = |world: &mut World, kind: &str, bytes: usize| {
        let reply = ask!(
            world,
            StartOperation {
                kind: kind,
                subject: "s",
                parameters: vec![0; bytes],
                client_token: "t"
            }
        );
        reply.map(|reply| reply.operation.unwrap().id).map_err(|error| error.reason)
    };
    assert_eq!(
        start(&mut World::at_lowest_level(307), "snapshot-copy", 0),
        Err(Reason::UnsupportedVersion)
    );
    let mut world = World::settled(307);
    assert_eq!(start(&mut world, "node-drain", 0), Err(Reason::InvalidParameter));
    assert_eq!(start(&mut world, "snapshot-copy", 20_000), Err(Reason::InvalidParameter));
    assert_eq!(
        start(&mut world, "snapshot-copy", 0).unwrap(),
        start(&mut world, "snapshot-copy", 0).unwrap()
    );
    assert_eq!(start(&mut world, "snapshot-copy", 1), Err(Reason::IdempotentParameterMismatch));
}

#[test]
fn drains_growths_and_new_members_are_listed_while_they_last() {
    let mut world = World::settled(308);
    world.create("v").unwrap();
    world.pass(1);
    world.nodes.values_mut().for_each(|node| node.silent = true);
    ask!(world, GrowVolume { volume: "v", size_bytes: 512 * MIB }).unwrap();
    ask!(world, DrainNode { node: 1_u32 }).unwrap();
    ask!(world, AddMember { address: "127.0.0.4:1" }).unwrap();
    let listed = world.operations();
    let kinds: BTreeSet<_> = listed.iter().map(|one| (&*one.kind, &*one.step)).collect();
    assert_eq!(
        kinds,
        [("member-replace", "join"), ("node-drain", "move"), ("volume-grow", "serve")].into()
    );
    for one in &listed {
        assert_eq!(
            (methods::zone_of_operation(&one.id), &world.operation(&one.id).subject),
            ("a", &one.subject)
        );
        assert_eq!(
            ask!(world, CancelOperation { operation: &one.id }).unwrap_err().reason,
            Reason::IncorrectState
        );
    }
}

#[test]
fn a_schedule_starts_one_operation_at_a_time_and_ends_with_its_volume() {
    let mut world = World::settled(309);
    ask!(world, SetConfig { key: "snapshots.repository", value: String::from("/backups") })
        .unwrap();
    world.create("v").unwrap();
    let (name, volumes) = ("often".into(), vec!["v".into()]);
    let schedule = v1::SnapshotSchedule {
        name,
        volumes,
        interval_millis: 10_000,
        keep: 3,
        ..Default::default()
    };
    let volumes =
        ask!(world, SetSnapshotSchedule { schedule: schedule }).unwrap().schedule.unwrap().volumes;
    world.pass(25);
    world.replace_leader(None);
    assert_eq!(world.operations().len(), 1, "nothing piles up");
    let claim = world.claim();
    let create = v1::CreateSnapshotRequest {
        volumes,
        schedule: "often".into(),
        keep: 3,
        recut: true,
        ..Default::default()
    };
    assert_eq!(claim.0.parameters, create.encode_to_vec());
    world.report(&claim, done(""));
    let [second, third] = [(); 2].map(|()| {
        let claim = world.claim();
        world.report(&claim, done(""));
        claim.0.created_unix_millis
    });
    assert!((10_000..10_500).contains(&(third - second)), "missed times are not made up for");
    for _ in 0..40 {
        let claim = world.claim();
        world.report(&claim, if claim.0.compensating { done("") } else { failed(false) });
    }
    assert!(world.operations().iter().filter(|one| one.state() == DeadLetter).count() <= 2);
    ask!(world, DeleteVolume { volume: "v" }).unwrap();
    assert_eq!(ask!(world, ListSnapshotSchedules {}).unwrap().schedules, []);
    assert_eq!(
        ask!(world, DeleteSnapshotSchedule { name: "often" }).unwrap_err().reason_name(),
        "SCHEDULE_NOT_FOUND"
    );
}

#[test]
fn a_filter_takes_any_name_of_a_volume_and_no_unknown_word() {
    let mut world = World::settled(307);
    world.create("v").unwrap();
    let id = ask!(world, GetVolume { volume: "v" }).unwrap().volume.unwrap().id;
    world.begin("snapshot-create", "u v");
    for (subject, found) in [("v", 1), ("a/v", 1), (&id, 1), ("w", 0)] {
        assert_eq!(
            ask!(world, ListOperations { subject: subject }).unwrap().operations.len(),
            found
        );
    }
    assert_eq!(
        ask!(world, ListOperations { kind: "bogus" }).unwrap_err().reason,
        Reason::InvalidParameter
    );
    assert_eq!(
        ask!(world, ListOperations { states: [77] }).unwrap_err().reason,
        Reason::InvalidParameter
    );
}

#[test]
fn a_schedule_redrives_its_dead_letter_and_tells_of_failure_and_delay() {
    let mut world = World::settled(308);
    ask!(world, SetConfig { key: "snapshots.repository", value: String::from("/backups") })
        .unwrap();
    world.create("v").unwrap();
    let set = |world: &mut World, interval_millis| {
        let (name, volumes) = ("s".into(), vec!["v".into()]);
        let schedule =
            v1::SnapshotSchedule { name, volumes, interval_millis, keep: 1, ..Default::default() };
        ask!(world, SetSnapshotSchedule { schedule: schedule }).unwrap();
    };
    let shown = |world: &mut World| {
        ask!(world, GetStatus {}).unwrap().operations.unwrap().schedules.remove(0)
    };
    set(&mut world, 3_600_000);
    world.until("it has begun", |world| !world.operations().is_empty());
    let id = world.operations().remove(0).id;
    world.exhaust(&id);
    let claim = world.claim();
    assert_eq!((&claim.0.id, shown(&mut world).error.as_str()), (&id, "no"));
    world.report(&claim, done(""));
    assert_eq!((shown(&mut world).error.as_str(), shown(&mut world).overdue_millis), ("", 0));
    set(&mut world, 1_000);
    world.pass(65);
    assert!(shown(&mut world).overdue_millis > 62_000);
}

#[test]
fn the_zone_keeps_its_first_repository_until_another_is_accepted_and_nobody_uses_the_first() {
    let mut world = World::settled(309);
    let claim = |world: &mut World, name: &str, repository: &str, replace: bool| {
        let worker = v1::WorkerStatus {
            name: name.into(),
            repository: repository.into(),
            ..Default::default()
        };
        let reply = ask!(world, ClaimOperation { worker: worker, replace_repository: replace });
        reply.map(|reply| (reply.repository, reply.operation.is_some()))
    };
    assert_eq!(claim(&mut world, "one", "first", false).unwrap(), ("first".into(), false));
    world.begin("snapshot-create", "v");
    world.replace_leader(None);
    assert_eq!(claim(&mut world, "other", "second", false).unwrap(), ("first".into(), false));
    assert_eq!(claim(&mut world, "one", "first", false).unwrap(), ("first".into(), true));
    assert_eq!(
        claim(&mut world, "other", "second", true).unwrap_err().reason,
        Reason::IncorrectState
    );
    claim(&mut world, "one", "", false).unwrap();
    assert_eq!(claim(&mut world, "other", "second", true).unwrap().0, "second");
}

#[test]
fn a_volume_whose_snapshot_is_not_uploaded_yet_is_deleted_only_by_force() {
    let mut world = World::settled(310);
    world.create("v").unwrap();
    let volumes = vec![ask!(world, GetVolume { volume: "v" }).unwrap().volume.unwrap().id];
    let parameters = v1::CreateSnapshotRequest { volumes, ..Default::default() }.encode_to_vec();
    ask!(world, StartOperation { kind: "snapshot-create", subject: "v", parameters: parameters })
        .unwrap();
    assert_eq!(
        ask!(world, DeleteVolume { volume: "v" }).unwrap_err().reason,
        Reason::IncorrectState
    );
    ask!(world, DeleteVolume { volume: "v", force: true }).unwrap();
}
