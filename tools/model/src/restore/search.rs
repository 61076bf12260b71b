//! Visits all states of a scene breadth-first, on one thread.
//!
//! The other models use stateright, which reports one counterexample for each of a fixed list of properties. This model
//! needs one for each class and each minimal set of faults, and judges steps rather than states.

use super::action::Action;
use super::rules::Switches;
use super::scene::RestoreScene;
use super::step::Step;
use super::zone::Zone;
use std::collections::{HashSet, VecDeque};
use std::hash::{Hash, Hasher};

/// A quick hash for states, which consist of several hundred small numbers. The standard hash would take most of the
/// time of a search.
#[derive(Debug)]
struct StateHasher {
    /// Has room for the largest state.
    bytes: [u8; 768],
    length: usize,
}

impl Hasher for StateHasher {
    #[inline]
    fn write(&mut self, bytes: &[u8]) {
        self.bytes[self.length..self.length + bytes.len()].copy_from_slice(bytes);
        self.length += bytes.len();
    }

    /// Node ids, lengths of arrays and numbers of variants all fit in a byte.
    #[inline]
    fn write_usize(&mut self, number: usize) {
        self.write_u8(number.to_le_bytes()[0]);
    }

    fn finish(&self) -> u64 {
        let (words, _) = self.bytes[..self.length.next_multiple_of(8)].as_chunks();
        words.iter().fold(self.length as u64, |hash, word| {
            let mixed = hash ^ u64::from_le_bytes(*word) ^ 0x243f_6a88_85a3_08d3;
            let product = u128::from(mixed) * 0x9e37_79b9_7f4a_7c15;
            #[allow(clippy::cast_possible_truncation, reason = "folds the halves of the product")]
            let folded = (product >> 64) as u64 ^ product as u64;
            folded
        })
    }
}

/// Stands for a value in the set of visited states. Two states with the same fingerprint count as one.
pub(super) fn fingerprint(value: &impl Hash) -> u64 {
    let mut hasher = StateHasher { bytes: [0; 768], length: 0 };
    value.hash(&mut hasher);
    hasher.finish()
}

/// A step that the search has taken.
#[derive(Debug)]
pub(super) struct Transition<'a> {
    pub(super) before: &'a Step<'a>,
    pub(super) action: Action,
    pub(super) after: &'a Step<'a>,
    /// The search has not reached the resulting state before.
    pub(super) is_new: bool,
    /// For each state but the first, the state and the index of the action from which it was first reached.
    parents: &'a [(u32, u8)],
    /// The number of the state before the step.
    number: u32,
}

impl Transition<'_> {
    /// A shortest history that ends with this step.
    pub(super) fn trace(&self) -> Vec<Action> {
        let (mut choices, mut number) = (Vec::new(), self.number);
        while number != 0 {
            let (parent, choice) = self.parents[number as usize - 1];
            choices.push(usize::from(choice));
            number = parent;
        }
        let Step { scene, switches, .. } = *self.before;
        let (mut zone, mut actions, mut trace) =
            (scene.first_state(switches), vec![], scene.script.to_vec());
        for choice in choices.into_iter().rev() {
            zone.actions(scene, &mut actions);
            trace.push(actions[choice]);
            let Some(step) = Step::take(&zone, scene, switches, actions[choice]) else {
                unreachable!("a step that the search has taken cannot be repeated")
            };
            zone = step.zone;
        }
        trace.push(self.action);
        trace
    }
}

/// Shows `visit` every step within the scene's budget, and returns the number of states. States in which a write is
/// lost are not continued.
pub(super) fn search(
    scene: &RestoreScene,
    switches: Switches,
    mut visit: impl FnMut(&Transition<'_>),
) -> usize {
    let first = scene.first_state(switches);
    let mut seen = HashSet::from([fingerprint(&first)]);
    let mut queue: VecDeque<Box<Zone>> = VecDeque::from([Box::new(first)]);
    let (mut parents, mut actions) = (Vec::new(), Vec::new());
    for number in 0.. {
        let Some(zone) = queue.pop_front() else { break };
        let before = Step { zone: *zone, scene, switches, fired: 0 };
        before.zone.actions(scene, &mut actions);
        for (choice, action) in (0..).zip(actions.iter().copied()) {
            let Some(after) = Step::take(&before.zone, scene, switches, action) else { continue };
            // Only the step shows whether it needs a timeout. `Zone::actions` keeps the rest of the budget.
            if after.zone.spent.faults.partitions > scene.budget.faults.partitions {
                continue;
            }
            let is_new = after.zone.lost() == 0 && seen.insert(fingerprint(&after.zone));
            let (before, parents_so_far) = (&before, parents.as_slice());
            visit(&Transition {
                before,
                action,
                after: &after,
                is_new,
                parents: parents_so_far,
                number,
            });
            if is_new {
                parents.push((number, choice));
                queue.push_back(Box::new(after.zone));
            }
        }
    }
    seen.len()
}
