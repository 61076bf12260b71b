//! Decides whether a change does harm, without I/O.

use std::collections::BTreeSet;
use std::time::Duration;

/// What is wrong with a zone at one moment, in words that stay the same while it lasts.
#[derive(Clone, Debug, Default)]
pub(super) struct ZoneProblems {
    /// What a link that goes down and up also causes.
    pub(super) of_networks: BTreeSet<String>,
    /// What users feel.
    pub(super) of_volumes: BTreeSet<String>,
}

pub(super) struct ChangeJudge {
    pub(super) before: ZoneProblems,
    /// What is left of the time that new problems may last. It is not renewed, so a link that flaps uses it up.
    pub(super) tolerated: Duration,
}

impl ChangeJudge {
    /// Whether nothing new is wrong, or the harm. `passed` is the time since the last look.
    pub(super) fn look(&mut self, passed: Duration, now: &ZoneProblems) -> Result<bool, String> {
        if let Some(felt) = now.of_volumes.difference(&self.before.of_volumes).next() {
            return Err(felt.clone());
        }
        let Some(new) = now.of_networks.difference(&self.before.of_networks).next() else {
            return Ok(true);
        };
        self.tolerated = self.tolerated.checked_sub(passed).ok_or_else(|| new.clone())?;
        Ok(false)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_new_problems_count_and_a_flapping_link_uses_up_its_time() {
        let of = |texts: &[&str]| ZoneProblems {
            of_networks: texts.iter().map(|it| (*it).into()).collect(),
            ..Default::default()
        };
        let second = Duration::from_secs(1);
        let mut judge = ChangeJudge { before: of(&["old"]), tolerated: second };
        let stuck = ZoneProblems { of_volumes: ["stuck".into()].into(), ..of(&[]) };
        assert_eq!(judge.look(second, &stuck), Err("stuck".into()));
        assert_eq!(judge.look(second, &of(&["old", "new"])), Ok(false));
        assert_eq!(judge.look(second, &of(&["old"])), Ok(true));
        assert_eq!(judge.look(second, &of(&["new"])), Err("new".into()));
    }
}
