//! The states of the two networks between a primary and a secondary (design.md section 5): up, slow, lossy, one-way or
//! down. There is one scenario per combination.
//!
//! Slow is twenty times the usual delay: up to 164 ms one way. A network with a beat round trip above 450 ms counts as
//! down.
//!
//! | primary network | replication network | outcome |
//! |---|---|---|
//! | up, slow | any | no replica is replaced: slow is not dead |
//! | lossy, one-way, down | up, slow | the pair uses the replication network and returns; no replica is replaced |
//! | lossy, one-way, down | lossy, one-way, down | the secondary may be removed and return; no other change |

use super::{SimScenario, SimScenarioError, text};
use std::sync::OnceLock;

/// States, and the steps that cause them. "Up" needs none.
const STATES: [(&str, Option<&str>); 5] = [
    ("up", None),
    ("slow", Some("fault = 'slow-wires'\namount = 20")),
    ("lossy", Some("fault = 'lose-on-wires'\namount = 15")),
    ("one-way", Some("fault = 'cut'\nway = 'out'")),
    ("down", Some("fault = 'cut'")),
];

/// Whether a pair can keep using a network in this state.
fn carries(state: &str) -> bool {
    matches!(state, "up" | "slow")
}

fn step(network: &str, state: Option<&str>) -> String {
    let step = |made| {
        format!(
            "[[step]]\n{made}\nbusy = false\nof = 'primary'\nfrom = 'secondary'\n\
             networks = '{network}'\nfor = '8s'\n"
        )
    };
    state.map(step).unwrap_or_default()
}

fn read(
    (primary, makes_primary): (&str, Option<&str>),
    (replication, makes_replication): (&str, Option<&str>),
) -> Result<SimScenario, SimScenarioError> {
    let steps = step("primary", makes_primary) + &step("replication", makes_replication);
    // One removal and one return.
    let changes = if carries(primary) || carries(replication) { 0 } else { 2 };
    let text = format!(
        "about = 'Between primary and secondary: the primary network {primary}, the replication \
         network {replication}.'\nfaults = ['N18', 'N19']\nstorm = '14s'\n{steps}\
         [expect.at-most]\n\"most role changes of a chunk\" = {changes}\n"
    );
    // Leaked once per process, like the names of file scenarios.
    let name = Box::leak(format!("networks-{primary}-{replication}").into_boxed_str());
    text::read(name, &text)
}

/// All combinations except both networks up.
///
/// # Errors
/// If a scenario is invalid. A test checks that none is.
pub fn network_states() -> Result<&'static [SimScenario], SimScenarioError> {
    static ALL: OnceLock<Result<Vec<SimScenario>, SimScenarioError>> = OnceLock::new();
    let all = ALL.get_or_init(|| {
        let each = |primary| STATES.map(move |replication| (primary, replication));
        let pairs = STATES.into_iter().flat_map(each);
        let bad = pairs.filter(|(primary, replication)| primary.1.or(replication.1).is_some());
        bad.map(|(primary, replication)| read(primary, replication)).collect()
    });
    all.as_deref().map_err(Clone::clone)
}
