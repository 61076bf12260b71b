//! The bounds of a search: the state in which the snapshots are taken, and how much may happen afterwards.

use super::action::Action;
use super::budget::Budget;
use super::config::{Config, NODES, Place};
use super::node::{Node, Process};
use super::rules::Switches;
use super::step::Step;
use super::zone::{Observer, Snapshots, Zone};

/// The state of the chunk when the snapshots are taken. Node 0 is its primary, and all nodes run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Past {
    /// All replicas are in sync.
    Whole,
    /// The last replica is stale.
    OneStale,
    /// The last replica is in the middle of its fill, and still lacks a write.
    MidFill,
    /// Both secondaries of three replicas are stale.
    Alone,
}

/// The bounds of one search.
#[derive(Clone, Copy, Debug)]
pub struct RestoreScene {
    /// Names the scene in reports.
    pub name: &'static str,
    /// The number of replicas that the chunk wants, from 1 to 3.
    pub copies: usize,
    /// The number of nodes, at most 4. Nodes beyond `copies` are spares.
    pub nodes: usize,
    /// The state in which every node's snapshot is taken.
    pub(super) past: Past,
    /// The nodes that may be restored.
    pub(super) restorable: &'static [usize],
    /// Another chunk of a restored store shows the restore to the first process after it.
    pub(super) other_chunk_shows_restore: bool,
    /// The first steps after the snapshots. The search begins where they end.
    pub(super) script: &'static [Action],
    /// What may happen after the snapshots, including the script.
    pub(super) budget: Budget,
}

impl RestoreScene {
    /// The number of replicas that a write needs.
    #[must_use]
    pub const fn copies_min(&self) -> usize {
        if self.copies >= 3 { 2 } else { 1 }
    }

    /// The actions that lead from a new chunk to the scene's past.
    #[must_use]
    pub fn steps_to_past(&self) -> Vec<Action> {
        let last = self.copies - 1;
        let leave = |id| [Action::Crash(id), Action::Remove(0, id), Action::Start(id)];
        let mut script = vec![Action::Sync(0), Action::Open(0), Action::Write(0)];
        match self.past {
            Past::Whole => {}
            Past::OneStale => script.extend(leave(last)),
            Past::MidFill => {
                script.extend(leave(last));
                script.extend([Action::Write(0), Action::Fill(0, last)]);
            }
            Past::Alone => script.extend(leave(2).into_iter().chain(leave(1))),
        }
        script
    }

    /// The state in which the search begins.
    pub(super) fn first_state(&self, switches: Switches) -> Zone {
        let mut config = Config { epoch: 1, elected: 1, generation: 1, ..Config::default() };
        config.places[..self.copies].fill(Place::InSync);
        config.incarnations[..self.copies].fill(1);
        let mut nodes = [Node::default(); NODES];
        for node in &mut nodes[..self.nodes] {
            (node.process, node.disk.start) = (Process::Running, 1);
        }
        let new = Zone {
            nodes,
            config,
            registered: nodes.map(|node| node.disk.start),
            snapshots: Snapshots::of(nodes),
            submitted: 0,
            positions: Default::default(),
            observer: Observer::default(),
            spent: Budget::default(),
        };
        let mut past = self.follow(new, &self.steps_to_past(), switches);
        (past.snapshots, past.spent) = (Snapshots::of(past.nodes), Budget::default());
        self.follow(past, self.script, switches)
    }

    fn follow(&self, first: Zone, actions: &[Action], switches: Switches) -> Zone {
        actions.iter().fold(first, |zone, action| {
            let Some(step) = Step::take(&zone, self, switches, *action) else {
                unreachable!("{}: the script cannot take {action:?}", self.name)
            };
            step.zone
        })
    }
}
