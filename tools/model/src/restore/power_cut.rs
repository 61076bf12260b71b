//! Checks that a power cut needs no operator (invariant 10).
//!
//! In every state of a scene without restores, all nodes lose power, and some of them return. The zone then takes its
//! ordinary steps in one fixed order, with no further fault. It must end with a primary that serves every acknowledged
//! write, with as many replicas in sync as have returned, and without having stopped the chunk.

use super::action::Action;
use super::budget::Budget;
use super::config::NODES;
use super::harm::Signal;
use super::rules::Switches;
use super::scene::RestoreScene;
use super::search::{fingerprint, search};
use super::step::Step;
use super::zone::Zone;

/// Far more steps than a recovery takes. A zone that needs more is going round in circles.
const STEPS_MAX: usize = 64;

/// The result of cutting the power in every state of a scene. Each history ends where the power is cut.
#[derive(Clone, Debug, Default)]
pub struct PowerCutReport {
    /// The number of distinct states.
    pub states: usize,
    /// A shortest history after which the chunk needs an operator although all nodes return.
    pub stuck_with_all_nodes: Option<Vec<Action>>,
    /// A shortest history after which the chunk needs an operator if some nodes stay down, although an in-sync replica
    /// returns.
    pub stuck_with_some_nodes: Option<Vec<Action>>,
}

/// Cuts the power in every state of a scene. The scene must allow neither restores nor damage.
#[must_use]
pub fn check_power_cuts(scene: &RestoreScene, switches: Switches) -> PowerCutReport {
    let mut report = PowerCutReport::default();
    let mut checked = std::collections::HashSet::new();
    let all = (1 << scene.nodes) - 1;
    report.states = search(scene, switches, |transition| {
        let zone = &transition.after.zone;
        let dark = transition.is_new.then(|| Step::take(zone, scene, switches, Action::PowerCut));
        let Some(mut dark) = dark.flatten().map(|step| step.zone) else { return };
        // States that differ only in memory or in their spent budget are the same after a power cut.
        dark.spent = Budget::default();
        if !checked.insert(fingerprint(&dark)) {
            return;
        }
        for returning in 1..=all {
            let stuck = if returning == all {
                &mut report.stuck_with_all_nodes
            } else {
                &mut report.stuck_with_some_nodes
            };
            let has_in_sync = dark.config.in_sync().any(|id| returning & 1 << id != 0);
            if stuck.is_none() && has_in_sync && !recovers(&dark, returning, scene, switches) {
                *stuck = Some(transition.trace());
            }
        }
    });
    report
}

/// Whether the chunk recovers when these nodes return, one bit each.
fn recovers(dark: &Zone, returning: u8, scene: &RestoreScene, switches: Switches) -> bool {
    let mut state = Step { zone: dark.clone(), scene, switches, fired: 0 };
    let returned = || (0..NODES).filter(|id| returning & 1 << id != 0);
    for _ in 0..STEPS_MAX {
        let zone = &state.zone;
        let (primary, before) = (zone.config.primary, fingerprint(zone));
        let actions = returned()
            .map(Action::Start)
            .chain(returned().map(Action::Sync))
            .chain(returned().map(|id| Action::Meet(primary, id)))
            .chain(zone.config.secondaries().map(|id| Action::Remove(primary, id)))
            .chain(returned().map(Action::Elect))
            .chain([Action::Open(primary)])
            .chain(returned().map(|id| Action::Promote(primary, id)))
            .chain(returned().map(|id| Action::Fill(primary, id)));
        let mut possible = Vec::new();
        zone.actions(&unlimited(scene), &mut possible);
        let next = actions
            .filter(|action| possible.contains(action))
            .filter_map(|action| Step::take(zone, scene, switches, action))
            .find(|next| {
                next.zone.spent.faults.partitions == 0 && fingerprint(&next.zone) != before
            });
        let Some(next) = next else {
            return state.serves_clients(primary)
                && zone.observer.acknowledged & !state.disk(primary).content == 0
                && zone.observer.signal < Signal::Stopped
                && returned().all(|id| zone.config.in_sync().any(|in_sync| in_sync == id));
        };
        state = next;
    }
    false
}

/// The scene with no limit on changes, as a recovery may take as many as it needs.
fn unlimited(scene: &RestoreScene) -> RestoreScene {
    RestoreScene { budget: Budget { changes: u8::MAX, ..Budget::default() }, ..*scene }
}
