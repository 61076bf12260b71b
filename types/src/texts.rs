//! Texts that programs read too: names, subjects and messages with a meaning for which the API has no field
//! (docs/internals/wire.md).
//!
//! Earlier releases send, store and search these very words, so they cannot be changed. Each type here both writes and
//! recognises its text, and no other file knows the words. This module is closed: a new meaning gets a field.

use crate::ZoneId;
use alloc::format;
use alloc::string::String;

/// The client that a command attaches to revert a volume to the repository. Its name keeps others from a volume that is
/// half reverted, and tells them why.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RevertClient<'a> {
    /// The id of the snapshot that the volume is reverted to.
    pub snapshot: &'a str,
}

impl<'a> RevertClient<'a> {
    const PREFIX: &'static str = "unfinished `ashlar volume revert";

    /// `None` for the name of any other client.
    #[must_use]
    pub fn decode(client_name: &'a str) -> Option<Self> {
        Some(Self { snapshot: client_name.strip_prefix(Self::PREFIX)?.trim_matches([' ', '`']) })
    }

    /// The client's name.
    #[must_use]
    pub fn encode(self) -> String {
        format!("{} {}`", Self::PREFIX, self.snapshot)
    }
}

/// What an operation works on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OperationSubject<'a> {
    /// The schedule with this name has started the operation.
    Schedule(&'a str),
    /// A caller has asked for the operation, and this text begins with its volumes or snapshots.
    Requested(&'a str),
}

impl<'a> OperationSubject<'a> {
    const SCHEDULE_PREFIX: &'static str = "schedule/";

    /// The meaning of an operation's subject.
    #[must_use]
    pub fn decode(subject: &'a str) -> Self {
        subject.strip_prefix(Self::SCHEDULE_PREFIX).map_or(Self::Requested(subject), Self::Schedule)
    }

    /// The subject as it is stored and shown.
    #[must_use]
    pub fn encode(self) -> String {
        match self {
            Self::Schedule(name) => format!("{}{name}", Self::SCHEDULE_PREFIX),
            Self::Requested(text) => text.into(),
        }
    }

    /// The name of the schedule that has started the operation.
    #[must_use]
    pub const fn schedule(self) -> Option<&'a str> {
        match self {
            Self::Schedule(name) => Some(name),
            Self::Requested(_) => None,
        }
    }

    /// The text that begins with the name of the schedule, a volume or a snapshot, and so tells the project.
    #[must_use]
    pub const fn names(self) -> &'a str {
        let (Self::Schedule(names) | Self::Requested(names)) = self;
        names
    }
}

/// The text of an event about a member. An event has a field for its node, but none for its member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemberEvent<'a> {
    /// The member's id.
    pub member: u64,
    /// The rest of the sentence.
    pub what: &'a str,
}

impl<'a> MemberEvent<'a> {
    const PREFIX: &'static str = "member-";

    /// `None` for any other event. Zones keep the events of earlier releases, in which only the text names the member.
    #[must_use]
    pub fn decode(text: &'a str) -> Option<Self> {
        let (member, what) = text.strip_prefix(Self::PREFIX)?.split_once(' ')?;
        let event = Self { member: member.parse().ok()?, what };
        // Parsing also accepts a sign and leading zeros.
        (event.encode() == text).then_some(event)
    }

    /// The event's text.
    #[must_use]
    pub fn encode(self) -> String {
        format!("{}{} {}", Self::PREFIX, self.member, self.what)
    }
}

/// One of the problems in the reply to `CheckNetworks`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NetworkProblem<'a> {
    /// Nodes have different MTUs on one network. The text names the network and the nodes.
    MixedMtus(&'a str),
    /// Any other problem, as a sentence.
    Other(&'a str),
}

impl<'a> NetworkProblem<'a> {
    const MTU_PREFIX: &'static str = "the MTU of";

    /// The kind of a problem. Members of all releases send only its sentence.
    #[must_use]
    pub fn decode(problem: &'a str) -> Self {
        let of_mtus = problem.strip_prefix(Self::MTU_PREFIX).map(str::trim_start);
        of_mtus.map_or(Self::Other(problem), Self::MixedMtus)
    }

    /// The problem as a sentence.
    #[must_use]
    pub fn encode(self) -> String {
        match self {
            Self::MixedMtus(network) => format!("{} {network}", Self::MTU_PREFIX),
            Self::Other(problem) => problem.into(),
        }
    }
}

/// The command that ends the containment of a culprit, as messages quote it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReleaseCommand<'a> {
    /// The call, command or volume that has crashed processes.
    pub culprit: &'a str,
    /// The zone that contains the culprit.
    pub zone: ZoneId,
}

impl ReleaseCommand<'_> {
    const PREFIX: &'static str = "`ashlar health release ";

    /// Whether an error says that its call is contained. `ashlar doctor` keeps only the text of a zone's error, so the
    /// reason `POISONED` is not at hand.
    #[must_use]
    pub fn is_advised_in(error: &str) -> bool {
        error.contains(Self::PREFIX)
    }

    /// The command in backticks.
    #[must_use]
    pub fn encode(self) -> String {
        format!("{}{} --zone {}`", Self::PREFIX, self.culprit, self.zone)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_released_name_of_a_reverting_client_is_written_and_recognised() {
        let (name, client) =
            ("unfinished `ashlar volume revert snap-1`", RevertClient { snapshot: "snap-1" });
        assert_eq!((client.encode().as_str(), RevertClient::decode(name)), (name, Some(client)));
        assert!(RevertClient::decode("unfinished `ashlar volume revert").is_some());
        assert_eq!(RevertClient::decode("unfinished"), None);
    }

    #[test]
    fn the_released_subject_of_a_schedule_is_written_and_recognised() {
        for (text, subject) in [
            ("schedule/shop.daily", OperationSubject::Schedule("shop.daily")),
            ("schedule db", OperationSubject::Requested("schedule db")),
        ] {
            assert_eq!(
                (subject.encode().as_str(), OperationSubject::decode(text)),
                (text, subject)
            );
        }
    }

    #[test]
    fn the_released_text_of_an_event_names_its_member() {
        let (text, event) =
            ("member-12 was removed", MemberEvent { member: 12, what: "was removed" });
        assert_eq!((event.encode().as_str(), MemberEvent::decode(text)), (text, Some(event)));
        for other in ["member-012 was removed", "member-12: lost", "member-12", "node-12 is up"] {
            assert_eq!(MemberEvent::decode(other), None, "{other}");
        }
    }

    #[test]
    fn the_released_sentence_about_mixed_mtus_is_written_and_recognised() {
        for (text, problem) in [
            ("the MTU of the primary network", NetworkProblem::MixedMtus("the primary network")),
            ("node-1 is down", NetworkProblem::Other("node-1 is down")),
        ] {
            assert_eq!((problem.encode().as_str(), NetworkProblem::decode(text)), (text, problem));
        }
    }

    #[test]
    fn the_released_advice_to_end_a_containment_is_written_and_recognised() {
        let command = ReleaseCommand { culprit: "vol-1", zone: "a".parse().unwrap() }.encode();
        assert_eq!(command, "`ashlar health release vol-1 --zone a`");
        assert!(ReleaseCommand::is_advised_in(&format!(
            "refused until an operator runs {command}"
        )));
        assert!(!ReleaseCommand::is_advised_in("see `ashlar health`"));
    }
}
