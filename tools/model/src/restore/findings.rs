//! Lists the counterexamples of a scene, and compares the lists of two searches.
//!
//! A class often has many counterexamples. One is kept unless another of its class needs no more of any fault, and is
//! at least as quiet. So a rule also shows its use if, without it, a known class needs fewer faults or becomes silent.

use super::action::Action;
use super::budget::Faults;
use super::harm::{Harm, Signal};
use super::rules::{Rule, Switches};
use super::scene::RestoreScene;
use super::search::search;
use std::fmt;

/// A shortest counterexample for one class and one minimal set of faults.
#[derive(Clone, Debug)]
pub struct Finding {
    /// The class.
    pub harm: Harm,
    /// The loudest sign of the restore until then.
    pub signal: Signal,
    /// The faults that the counterexample needs.
    pub faults: Faults,
    /// The steps since the snapshots.
    pub trace: Vec<Action>,
}

impl Finding {
    /// Whether this finding makes another one redundant.
    fn covers(&self, other: &Self) -> bool {
        self.harm == other.harm
            && self.signal <= other.signal
            && self.faults.is_within(other.faults)
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { harm, signal, faults, trace } = self;
        write!(f, "{harm:?}, {signal:?} [{faults}]:")?;
        trace.iter().try_for_each(|action| write!(f, " {action:?}"))
    }
}

/// The result of one complete search.
#[derive(Clone, Debug)]
pub struct Findings {
    /// The name of the scene.
    pub scene: &'static str,
    /// The number of distinct states.
    pub states: usize,
    /// The counterexamples, sorted by class.
    pub list: Vec<Finding>,
    /// The rules that have detected a restore in some state.
    pub fired: Vec<Rule>,
}

impl Findings {
    /// The counterexamples that are worse than all of their class in another search of the same scene: they need fewer
    /// of some fault, or no longer warn. A line in a node's log is no warning.
    pub fn beyond<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a Finding> {
        self.list.iter().filter(|finding| {
            let logged =
                Finding { signal: finding.signal.max(Signal::Logged), ..(*finding).clone() };
            !other.list.iter().any(|known| known.covers(&logged))
        })
    }
}

impl fmt::Display for Findings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {} states", self.scene, self.states)?;
        self.list.iter().try_for_each(|finding| write!(f, "\n  {finding}"))
    }
}

/// Explores all states of a scene, and lists the ways in which it loses or hides an acknowledged write.
#[must_use]
pub fn list_harms(scene: &RestoreScene, switches: Switches) -> Findings {
    let (mut list, mut fired) = (Vec::<Finding>::new(), 0);
    let states = search(scene, switches, |transition| {
        let (before, after) = (transition.before, transition.after);
        fired |= after.fired;
        let Some(harm) = after.judge(before, transition.action) else { return };
        let mut finding = Finding {
            harm,
            signal: after.zone.observer.signal,
            faults: after.zone.spent.faults,
            trace: Vec::new(),
        };
        if !list.iter().any(|known| known.covers(&finding)) {
            list.retain(|known| !finding.covers(known));
            finding.trace = transition.trace();
            list.push(finding);
        }
    });
    list.sort_by_key(|finding| (finding.harm, finding.faults));
    let fired = Rule::ALL.into_iter().filter(|rule| fired & rule.bit() != 0).collect();
    Findings { scene: scene.name, states, list, fired }
}
