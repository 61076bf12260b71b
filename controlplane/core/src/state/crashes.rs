//! The crashes that members and nodes have reported, and which of their culprits are poison (docs/operate/poison.md).

use crate::state::ZoneState;
use crate::state::key::Key;
use crate::state::records::TaggedRecord;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

/// Most crashes that a zone keeps. The oldest go first, and those of poison last.
pub const CRASHES_MAX: usize = 256;
/// Crashes that are further apart count as unrelated.
const RELATED_MILLIS: u64 = 3_600_000;

/// One crash.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct CrashRecord {
    /// `node-N` or `member-N`.
    #[prost(string, tag = "1")]
    pub process: String,
    /// By the wall clock of its host.
    #[prost(uint64, tag = "2")]
    pub at_millis: u64,
    /// `call/METHOD/HASH`, the id of a volume, or `command/NAME`.
    #[prost(string, tag = "3")]
    pub culprit: String,
    /// Who made the call; may be empty.
    #[prost(string, tag = "4")]
    pub caller: String,
    /// The log entry that was being applied; 0: none. The first record with it in the log is the verdict on that entry.
    #[prost(uint64, tag = "5")]
    pub entry: u64,
    /// The verdict is that no member applies the entry.
    #[prost(bool, tag = "6")]
    pub is_skipped: bool,
    /// An operator has released its culprit.
    #[prost(bool, tag = "7")]
    pub is_released: bool,
}

impl CrashRecord {
    /// Its id, which sorts by time.
    #[must_use]
    pub fn id(&self) -> Vec<u8> {
        [&self.at_millis.to_be_bytes(), self.process.as_bytes()].concat()
    }

    /// Whether this is the key of such a record.
    #[must_use]
    pub const fn has_key(key: &Key) -> bool {
        matches!(key, Key::Record(Self::KIND, _))
    }

    /// The culprit that stands for all calls of this method by this caller.
    fn of_caller(&self) -> Option<String> {
        let (method, _hash) = self.culprit.strip_prefix("call/")?.split_once('/')?;
        (!self.caller.is_empty()).then(|| format!("caller/{method}/{}", self.caller))
    }

    /// Whether it counts against a culprit.
    #[must_use]
    pub fn blames(&self, culprit: &str) -> bool {
        self.counts()
            && (self.culprit == culprit || self.of_caller().is_some_and(|all| all == culprit))
    }

    /// An entry that other members apply is no poison: the fault is with the member.
    const fn counts(&self) -> bool {
        !self.is_released && (self.entry == 0 || self.is_skipped)
    }
}

/// The culprits to contain: those of two crashes, and the call or volume of a skipped entry. A caller loses a method
/// when two different calls of it have crashed.
pub fn poison<'a>(crashes: impl Iterator<Item = &'a CrashRecord>) -> BTreeSet<String> {
    let mut crashes = Vec::from_iter(crashes.filter(|crash| crash.counts()));
    crashes.sort_by_key(|crash| crash.at_millis);
    let (mut found, mut last) = (BTreeSet::new(), BTreeMap::<String, &CrashRecord>::new());
    for crash in crashes {
        let mut earlier = |key: &String| {
            last.insert(key.clone(), crash)
                .filter(|one| crash.at_millis - one.at_millis < RELATED_MILLIS)
        };
        let is_again =
            earlier(&crash.culprit).is_some_and(|one| one.entry == 0 || one.entry != crash.entry);
        // To stop all commands of one kind costs everybody, so that takes two entries.
        if is_again || (crash.is_skipped && !crash.culprit.starts_with("command/")) {
            found.insert(crash.culprit.clone());
        }
        found.extend(
            crash
                .of_caller()
                .filter(|all| earlier(all).is_some_and(|one| one.culprit != crash.culprit)),
        );
    }
    found
}

impl ZoneState {
    /// Oldest first.
    pub fn crashes(&self) -> impl Iterator<Item = &CrashRecord> {
        self.records.crashes.values()
    }

    /// Whether this crash is recorded.
    #[must_use]
    pub fn has_crash(&self, crash: &CrashRecord) -> bool {
        self.records.crashes.contains_key(&crash.id())
    }

    /// Adds crashes, or marks them as released.
    pub(super) fn record_crashes(&mut self, crashes: &[CrashRecord], changed: &mut BTreeSet<Key>) {
        for crash in crashes {
            if crash.is_released || !self.has_crash(crash) {
                self.put_record(&crash.id(), crash.clone(), changed);
            }
        }
        let contained = poison(self.crashes());
        let mut all = Vec::from_iter(self.crashes().map(|one| {
            (crashes.contains(one), one.counts() && contained.contains(&one.culprit), one.id())
        }));
        all.sort();
        for (.., id) in all.iter().rev().skip(CRASHES_MAX) {
            self.remove_record::<CrashRecord>(id, changed);
        }
    }
}
