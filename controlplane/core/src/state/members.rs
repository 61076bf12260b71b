//! Control-plane membership in the committed state.
//!
//! Raft tracks the voters. The state holds the members' addresses, which ones were removed, and which store an added
//! one started with. It holds none of this until the membership first changes; before that, every member's
//! configuration lists all members.
//!
//! - A number is never reused: a removed member stays removed.
//! - A member that has run never starts with another store: it would have forgotten its votes.
//! - Additions and removals are applied with Raft's membership change in the same entry, so they are never rejected
//!   here. They are validated before they are proposed.

use crate::state::apply::{CommandRefusal, CommandResult};
use crate::state::command::{MemberRecord, ZoneAction};
use crate::state::{Key, ZoneState};
use alloc::collections::BTreeSet;
use alloc::string::{String, ToString};

/// Longest cause of a loss that is kept, in bytes.
const CAUSE_BYTES_MAX: usize = 256;

impl ZoneState {
    pub(crate) fn change_members(
        &mut self,
        action: &ZoneAction,
        changed: &mut BTreeSet<Key>,
    ) -> Result<CommandResult, CommandRefusal> {
        match action {
            ZoneAction::AddMember { token, member, address, before } => {
                self.record_initial_members(before, changed);
                assert!(!self.members.contains_key(member), "member {member} is added twice");
                self.put_member(added(*member, address, None), changed);
                let answer = CommandResult::Member { member: *member, address: address.clone() };
                self.remember(token.as_ref(), &answer, changed);
                Ok(answer)
            }
            ZoneAction::RemoveMember { token, member, before } => {
                self.record_initial_members(before, changed);
                let known = self.members.get(member).cloned();
                let known = known.unwrap_or_else(|| added(*member, "", None));
                let answer =
                    CommandResult::Member { member: *member, address: known.address.clone() };
                self.put_member(
                    MemberRecord { removed: true, lost: String::new(), ..known },
                    changed,
                );
                self.remember(token.as_ref(), &answer, changed);
                Ok(answer)
            }
            ZoneAction::StartMember { member, store } => {
                self.start_member(*member, *store, changed)
            }
            ZoneAction::NoteLost { member, cause, before } => {
                self.record_initial_members(before, changed);
                let record = self.living(*member)?.clone();
                let end = (0..=CAUSE_BYTES_MAX.min(cause.len()))
                    .rev()
                    .find(|end| cause.is_char_boundary(*end));
                let lost = end.and_then(|end| cause.get(..end)).unwrap_or_default().to_string();
                self.put_member(MemberRecord { lost, ..record }, changed);
                Ok(CommandResult::Done {})
            }
            _not_of_members => unreachable!("{action:?} is not a membership change"),
        }
    }

    /// Whether a member may start for the first time with this store.
    ///
    /// # Errors
    /// If there is no such member, or it has run with another store.
    pub fn check_start(&self, member: u64, store: u128) -> Result<(), CommandRefusal> {
        match self.living(member)?.store {
            Some(known) if known != store => Err(CommandRefusal::MemberRan(member)),
            Some(_) | None => Ok(()),
        }
    }

    fn start_member(
        &mut self,
        member: u64,
        store: u128,
        changed: &mut BTreeSet<Key>,
    ) -> Result<CommandResult, CommandRefusal> {
        self.check_start(member, store)?;
        let record = self.living(member)?.clone();
        self.put_member(MemberRecord { store: Some(store), ..record }, changed);
        Ok(CommandResult::Done {})
    }

    fn living(&self, member: u64) -> Result<&MemberRecord, CommandRefusal> {
        match self.members.get(&member) {
            None => Err(CommandRefusal::UnknownMember(member)),
            Some(record) if record.removed => Err(CommandRefusal::RemovedMember(member)),
            Some(record) => Ok(record),
        }
    }

    /// `all` has every member, as the leader knew them.
    pub(super) fn move_members(&mut self, all: &[(u64, String)], changed: &mut BTreeSet<Key>) {
        self.record_initial_members(all, changed);
        for (member, address) in all {
            if let Ok(record) = self.living(*member).cloned() {
                self.put_member(MemberRecord { address: address.clone(), ..record }, changed);
            }
        }
    }

    /// Records the zone's initial members at the first membership change.
    fn record_initial_members(&mut self, before: &[(u64, String)], changed: &mut BTreeSet<Key>) {
        if self.members.is_empty() {
            for (member, address) in before {
                self.put_member(added(*member, address, Some(0)), changed);
            }
        }
    }

    fn put_member(&mut self, record: MemberRecord, changed: &mut BTreeSet<Key>) {
        changed.insert(Key::Member(record.member));
        self.members.insert(record.member, record);
    }
}

fn added(member: u64, address: &str, store: Option<u128>) -> MemberRecord {
    let (address, lost) = (address.to_string(), String::new());
    MemberRecord { member, address, removed: false, store, lost }
}
