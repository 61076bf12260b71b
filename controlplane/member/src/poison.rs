//! Contains the calls, commands and volumes that crash processes (docs/operate/poison.md).
//!
//! Members and nodes tell of a crash as they die, and again when they connect. These notes count at once,
//! because the next crash would not wait for a commit. The leader commits them, so that they last and can be released.

pub(crate) mod entries;

use crate::calls::{self, CallStep};
use crate::errors::api_error;
use crate::methods::TokenNumber;
use crate::{CallId, Member, MemberOutput, Now, Reply};
use ashlar_controlplane_core::state::command::ZoneAction;
use ashlar_controlplane_core::state::crashes::{CRASHES_MAX, CrashRecord, poison};
use ashlar_env::crash::{CallMark, CrashNote, CurrentWork, RELATED_MILLIS};
use ashlar_proto::reason::{ApiError, ErrorReason};
use ashlar_proto::v1;
use ashlar_types::{NodeId, VolumeId, ZoneId};
use prost::Message;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// What the gateway and the streams of a member need to know.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PoisonList {
    culprits: BTreeSet<String>,
    /// The process and time of each crash that was released.
    released: Vec<(String, u64)>,
    /// The notes of this member, for its peers.
    pub own_notes: Vec<String>,
    /// Why this member applies no more entries; usually empty.
    pub halted: String,
}

impl PoisonList {
    /// # Errors
    /// If the call is contained.
    pub fn check(&self, zone: ZoneId, call: &CallMark) -> Result<(), ApiError> {
        if self.culprits.is_empty() {
            return Ok(());
        }
        call.culprits().into_iter().try_for_each(|culprit| self.check_culprit(zone, culprit))
    }

    pub(crate) fn check_culprit(&self, zone: ZoneId, culprit: String) -> Result<(), ApiError> {
        if !self.culprits.contains(&culprit) {
            return Ok(());
        }
        let text = format!(
            "{} has crashed processes, and is refused until an operator runs `ashlar health release {culprit} --zone {zone}`",
            if culprit.starts_with("vol-") { "the volume" } else { "such a call" }
        );
        Err(ErrorReason::Poisoned.error(text).with("culprit", culprit))
    }

    fn volumes(&self) -> impl Iterator<Item = VolumeId> {
        self.culprits.iter().filter_map(|culprit| culprit.parse().ok())
    }

    /// See [`ashlar_env::crash::HINT_KEY`].
    #[must_use]
    pub fn hint(&self, node: NodeId) -> Option<String> {
        let released = self
            .released
            .iter()
            .filter(|(process, _)| process.parse() == Ok(node))
            .map(|(_, at)| at.to_string());
        self.volumes()
            .map(|id| id.to_string())
            .chain(released)
            .reduce(|all, word| all + " " + &word)
    }
}

#[derive(Debug, Default)]
pub(crate) struct KnownCrashes {
    /// By process, this one included.
    notes: BTreeMap<String, Vec<CrashNote>>,
    /// Those of them that have been in the state, which keeps fewer.
    recorded: BTreeSet<Vec<u8>>,
    /// The others, while they are recent.
    unrecorded: Vec<CrashRecord>,
    pub(crate) list: Arc<PoisonList>,
    pub(crate) is_list_due: bool,
    /// The calls that have no answer yet.
    pub(crate) calls: BTreeMap<CallId, CallMark>,
    pub(crate) log: entries::HeldEntries,
}

impl KnownCrashes {
    pub(crate) fn work_of(&self, call: CallId) -> CurrentWork {
        CurrentWork { call: self.calls.get(&call).copied(), entry: None }
    }

    pub(crate) fn forget_answered(&mut self, out: &[MemberOutput]) {
        for output in out {
            if let MemberOutput::Answer { call, .. } = output {
                self.calls.remove(call);
            }
        }
    }
}

fn record_of(process: &str, note: &CrashNote) -> CrashRecord {
    let CrashNote { at_millis, entry, culprit, caller, .. } = note.clone();
    CrashRecord { process: process.into(), at_millis, culprit, caller, entry, ..Default::default() }
}

/// Stands for the call of a command where that is not known, so that other calls of its kind are not blamed.
fn mark_of(action: &ZoneAction) -> Option<CallMark> {
    Some(CallMark::of(action.name(), &action.request_hash()?, ""))
}

fn member_name(id: u64) -> String {
    format!("member-{id}")
}

impl Member {
    /// Gives a member that has just been opened the notes of its earlier processes.
    pub fn recall_crashes(&mut self, lines: Vec<String>) {
        self.crashes.notes.insert(member_name(self.id()), CrashNote::parse_all(&lines));
        Arc::make_mut(&mut self.crashes.list).own_notes = lines;
        self.crashes.log.first_new = self.raft.status().last + 1;
        self.crashes.is_list_due = true;
    }

    pub(crate) fn on_peer_crashes(&mut self, now: Now, peer: u64, lines: &[String]) {
        self.on_crashes(now, member_name(peer), CrashNote::parse_all(lines));
    }

    pub(crate) fn on_node_panic(&mut self, now: Now, session: crate::SessionKey, lines: &[String]) {
        if let Some(session) = self.lead.as_ref().and_then(|lead| lead.sessions.get(&session)) {
            self.on_node_crashes(now, session.node(), CrashNote::parse_all(lines));
        }
    }

    /// A node is believed only about the volumes that it holds.
    pub(crate) fn on_node_crashes(&mut self, now: Now, node: NodeId, mut notes: Vec<CrashNote>) {
        let holds = |id| {
            self.state
                .volume_configs(id)
                .any(|config| config.replicas().any(|one| one.node == node))
        };
        notes.retain(|note| note.entry == 0 && note.culprit.parse().is_ok_and(holds));
        self.on_crashes(now, node.to_string(), notes);
    }

    fn on_crashes(&mut self, now: Now, process: String, notes: Vec<CrashNote>) {
        if self.crashes.notes.get(&process).map_or(&[][..], Vec::as_slice) != notes {
            self.crashes.notes.insert(process, notes);
            self.crashes.is_list_due = true;
            self.update_poison(now);
        }
    }

    fn all_crashes(&self) -> impl Iterator<Item = &CrashRecord> {
        self.state.crashes().chain(&self.crashes.unrecorded)
    }

    /// Works out what is contained, if that may have changed.
    pub(crate) fn update_poison(&mut self, now: Now) {
        // A member waits for the verdict on its entry however old that is.
        let matters = |crash: &CrashRecord| {
            crash.entry > 0 || now.wall_millis.saturating_sub(crash.at_millis) < RELATED_MILLIS
        };
        let known = &mut self.crashes;
        if !std::mem::take(&mut known.is_list_due) && known.unrecorded.iter().all(matters) {
            return;
        }
        let all = known
            .notes
            .iter()
            .flat_map(|(process, notes)| notes.iter().map(|note| record_of(process, note)));
        let (recorded, unrecorded): (Vec<_>, _) = all
            .filter(matters)
            .partition(|crash| self.state.has_crash(crash) || known.recorded.contains(&crash.id()));
        (known.recorded, known.unrecorded) =
            (recorded.iter().map(CrashRecord::id).collect(), unrecorded);
        let list = PoisonList {
            culprits: poison(self.all_crashes()),
            released: self
                .state
                .crashes()
                .filter(|one| one.is_released)
                .map(|one| (one.process.clone(), one.at_millis))
                .collect(),
            own_notes: self.crashes.list.own_notes.clone(),
            halted: self.why_halted().unwrap_or_default(),
        };
        if let Some(lead) = &mut self.lead {
            lead.seen.contained = list.volumes().collect();
        }
        if list != *self.crashes.list {
            tracing::warn!(contained = ?list.culprits, halted = list.halted, "poison");
            (self.crashes.list, self.membership.members_due, self.catalogue) =
                (list.into(), true, None);
        }
    }

    /// The command for crashes that are not committed. For an entry, which this leader has applied, that is the verdict.
    pub(crate) fn crashes_to_record(&self) -> Option<ZoneAction> {
        let due = self.crashes.unrecorded.iter().filter(|crash| crash.entry <= self.applied.0);
        let crashes = Vec::from_iter(due.take(CRASHES_MAX / 4).cloned());
        (!crashes.is_empty()).then_some(ZoneAction::RecordCrashes { token: None, crashes })
    }

    pub(crate) fn check_command(&self, action: &ZoneAction) -> Result<(), ApiError> {
        let culprit = mark_of(action)
            .map_or_else(|| format!("command/{}", action.name()), |mark| mark.to_string());
        self.crashes.list.check_culprit(self.zone(), culprit)
    }

    /// Without deleted volumes. These stay contained, because their clients may go on sending.
    pub(crate) fn shown_poison(&self) -> Vec<v1::Poison> {
        let shown = |culprit: &String| {
            let crashes = || self.all_crashes().filter(|crash| crash.blames(culprit));
            let owner = match culprit.parse() {
                Ok(id) => {
                    &self.state.volume(id).filter(|_| self.state.recycled(id).is_none())?.name
                }
                Err(_) => &crashes().last()?.caller,
            };
            let crashed = BTreeSet::from_iter(crashes().map(|crash| crash.process.clone()));
            Some(v1::Poison {
                culprit: culprit.clone(),
                owner: owner.clone(),
                crashed: Vec::from_iter(crashed),
            })
        };
        self.crashes.list.culprits.iter().filter_map(shown).collect()
    }

    pub(crate) fn release_poison(
        &mut self,
        now: Now,
        request: &v1::ReleasePoisonRequest,
    ) -> Result<CallStep, ApiError> {
        let token = calls::token(
            &request.client_token,
            TokenNumber::ReleasePoison,
            &[&request.encode_to_vec()],
        )?;
        let is_repeated = self.replayed(token.as_ref())?.is_some();
        let culprit = self
            .find(&request.culprit)
            .map_or_else(|_| request.culprit.clone(), |volume| volume.id.to_string());
        if !is_repeated && !self.crashes.list.culprits.contains(&culprit) {
            return Err(api_error::invalid(
                "culprit",
                format!(
                    "{} contains no such thing; `ashlar health` lists what is contained",
                    self.zone()
                ),
            ));
        }
        let crashes = self
            .all_crashes()
            .filter(|crash| crash.blames(&culprit))
            .map(|crash| CrashRecord { is_released: true, ..crash.clone() });
        let action = ZoneAction::RecordCrashes { token, crashes: crashes.collect() };
        self.commit_unless_done(
            now,
            action,
            Reply::ReleasePoison(Default::default()),
            request.dry_run || is_repeated,
        )
    }
}
