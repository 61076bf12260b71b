//! Explores all states of a scene breadth-first, to find a shortest counterexample.

use crate::properties;
use crate::scene::Scene;
use crate::zone::{Action, Zone};
use stateright::{Checker, HasDiscoveries, Model, Property};
use std::collections::BTreeSet;
use std::fmt;
use std::hash::Hash;
use std::time::{Duration, Instant};

/// Threads of a run: CI machines have two cores.
const THREADS: usize = 2;

/// A scene as the checker sees it.
#[derive(Debug)]
pub(crate) struct CheckedScene(pub(crate) Scene);

impl Model for CheckedScene {
    type State = Zone;
    type Action = Action;

    fn init_states(&self) -> Vec<Zone> {
        vec![Zone::first(&self.0)]
    }

    fn actions(&self, zone: &Zone, actions: &mut Vec<Action>) {
        zone.possible(&self.0, actions);
    }

    fn next_state(&self, zone: &Zone, action: Action) -> Option<Zone> {
        zone.after(&self.0, action)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        properties::of(&self.0)
    }
}

/// An invariant that does not hold, with a shortest counterexample.
#[derive(Clone, Debug)]
pub struct Counterexample {
    /// The invariant.
    pub property: &'static str,
    /// The events of the counterexample, one per line.
    pub trace: Vec<String>,
}

/// Result of a run.
#[derive(Clone, Debug)]
pub struct ModelReport {
    /// The scene.
    pub scene: &'static str,
    /// Number of distinct states.
    pub states: usize,
    /// Most events that are needed to reach a state.
    pub depth: usize,
    /// How long it took.
    pub took: Duration,
    /// All states within the budgets were explored.
    pub complete: bool,
    /// Invariants that do not hold.
    pub broken: Vec<Counterexample>,
    /// Events that the scene should contain and does not.
    pub unreached: Vec<&'static str>,
}

impl fmt::Display for ModelReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { scene, states, depth, took, .. } = self;
        let rate = u128::try_from(*states).unwrap_or_default() * 1000 / took.as_millis().max(1);
        write!(f, "{scene}: {states} states, depth {depth}, {took:.1?}, {rate} states/s")?;
        if !self.complete {
            write!(f, ", not all explored")?;
        }
        for broken in &self.broken {
            write!(f, "\nBROKEN: {}", broken.property)?;
            for (number, event) in (1..).zip(&broken.trace) {
                write!(f, "\n  {number:3} {event}")?;
            }
        }
        if !self.unreached.is_empty() {
            write!(f, "\nnever reached: {:?}", self.unreached)?;
        }
        Ok(())
    }
}

/// Explores a scene until all states are explored, an invariant is broken, or time is up.
#[must_use]
pub fn explore(scene: Scene, at_most: Duration) -> ModelReport {
    run(scene, at_most, HasDiscoveries::AnyFailures)
}

/// Explores a scene until this invariant is broken, all states are explored, or time is up.
#[must_use]
pub fn seek(scene: Scene, at_most: Duration, property: &'static str) -> ModelReport {
    run(scene, at_most, HasDiscoveries::AllOf(BTreeSet::from([property])))
}

fn run(scene: Scene, at_most: Duration, until: HasDiscoveries) -> ModelReport {
    let about = (scene.name, scene.reaches.clone());
    check(CheckedScene(scene), about, at_most, until)
}

/// Explores a model, which has this name and should reach these events.
pub(crate) fn check<M>(
    model: M,
    (name, reaches): (&'static str, Vec<&'static str>),
    at_most: Duration,
    until: HasDiscoveries,
) -> ModelReport
where
    M: Model<State: Clone + Hash + PartialEq + Send + Sync, Action: fmt::Debug + Clone + PartialEq>
        + Send
        + Sync
        + 'static,
{
    let began = Instant::now();
    let checker = model.checker().threads(THREADS).timeout(at_most).finish_when(until);
    let checker = checker.spawn_bfs().join();
    let took = began.elapsed();
    let mut found = checker.discoveries();
    let unreached = reaches.into_iter().filter(|name| found.remove(name).is_none()).collect();
    let broken: Vec<Counterexample> = found
        .into_iter()
        .map(|(property, path)| {
            let events = path.into_actions();
            Counterexample {
                property,
                trace: events.iter().map(|event| format!("{event:?}")).collect(),
            }
        })
        .collect();
    ModelReport {
        scene: name,
        states: checker.unique_state_count(),
        depth: checker.max_depth(),
        took,
        complete: took < at_most && broken.is_empty(),
        broken,
        unreached,
    }
}
