//! Contains the calls, commands and volumes that crash processes (docs/operate/poison.md).
//!
//! Members and nodes tell of a crash as they die, and again when they connect. These notes count at once,
//! because the next crash would not wait for a commit. The leader commits them, so that they last and can be released.

pub(crate) mod entries;

use crate::errors::api_error;
use crate::ids::CallId;
use crate::messages::MemberOutput;
use crate::methods::{Reply, TokenNumber};
use crate::step::{CallStep, commit_unless_done, token};
use crate::time::Now;
use crate::view::catalogue::CatalogueCache;
use crate::zone::Zone;
use crate::zone::poison::PoisonList;
use ashlar_controlplane_core::state::command::ZoneAction;
use ashlar_controlplane_core::state::crashes::{CRASHES_MAX, CrashRecord, poison};
use ashlar_env::crash::{CallMark, CrashNote, CurrentWork, RELATED_MILLIS};
use ashlar_proto::reason::ApiError;
use ashlar_proto::v1;
use ashlar_types::NodeId;
use ashlar_zone_raft::CommittedEntry;
use entries::HeldEntries;
use prost::Message;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

#[derive(Debug, Default)]
pub(crate) struct KnownCrashes {
    /// By process, this one included.
    notes: BTreeMap<String, Vec<CrashNote>>,
    /// Those of them that have been in the state, which keeps fewer.
    recorded: BTreeSet<Vec<u8>>,
    /// The others, while they are recent.
    unrecorded: Vec<CrashRecord>,
    is_list_due: bool,
    /// The calls that have no answer yet.
    calls: BTreeMap<CallId, CallMark>,
    log: HeldEntries,
}

impl KnownCrashes {
    /// The list of poison has to be made again.
    pub(crate) const fn invalidate_list(&mut self) {
        self.is_list_due = true;
    }

    /// Remembers what to blame if this member crashes before it has answered the call.
    pub(crate) fn on_call(&mut self, call: CallId, mark: CallMark) {
        self.calls.insert(call, mark);
    }

    /// Queues entries, which [`Self::next_entry`] hands out.
    pub(crate) fn on_committed(&mut self, committed: Vec<CommittedEntry>) {
        self.log.extend(committed);
    }

    /// A snapshot has replaced the state, and all queued entries.
    pub(crate) fn on_snapshot(&mut self) {
        self.log.clear();
        self.is_list_due = true;
    }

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

    /// Gives a member that has just been opened the notes of its earlier processes.
    pub(crate) fn recall_crashes(&mut self, zone: &mut Zone, lines: Vec<String>) {
        self.notes.insert(member_name(zone.member_id()), CrashNote::parse_all(&lines));
        Arc::make_mut(&mut zone.poison).own_notes = lines;
        self.log.first_new = zone.raft.status().last + 1;
        self.is_list_due = true;
    }

    pub(crate) fn on_peer_crashes(
        &mut self,
        zone: &mut Zone,
        catalogue: &mut CatalogueCache,
        now: Now,
        peer: u64,
        lines: &[String],
    ) {
        self.on_crashes(zone, catalogue, now, member_name(peer), CrashNote::parse_all(lines));
    }

    /// A node is believed only about the volumes that it holds.
    pub(crate) fn on_node_crashes(
        &mut self,
        zone: &mut Zone,
        catalogue: &mut CatalogueCache,
        now: Now,
        node: NodeId,
        mut notes: Vec<CrashNote>,
    ) {
        let holds = |id| {
            zone.state
                .volume_configs(id)
                .any(|config| config.replicas().any(|one| one.node == node))
        };
        notes.retain(|note| note.entry == 0 && note.culprit.parse().is_ok_and(holds));
        self.on_crashes(zone, catalogue, now, node.to_string(), notes);
    }

    fn on_crashes(
        &mut self,
        zone: &mut Zone,
        catalogue: &mut CatalogueCache,
        now: Now,
        process: String,
        notes: Vec<CrashNote>,
    ) {
        if self.notes.get(&process).map_or(&[][..], Vec::as_slice) != notes {
            self.notes.insert(process, notes);
            self.is_list_due = true;
            self.update_poison(zone, catalogue, now);
        }
    }

    fn all_crashes<'a>(&'a self, zone: &'a Zone) -> impl Iterator<Item = &'a CrashRecord> {
        zone.state.crashes().chain(&self.unrecorded)
    }

    /// Works out what is contained, if that may have changed.
    pub(crate) fn update_poison(
        &mut self,
        zone: &mut Zone,
        catalogue: &mut CatalogueCache,
        now: Now,
    ) {
        // A member waits for the verdict on its entry however old that is.
        let matters = |crash: &CrashRecord| {
            crash.entry > 0 || now.wall_millis.saturating_sub(crash.at_millis) < RELATED_MILLIS
        };

        if !std::mem::take(&mut self.is_list_due) && self.unrecorded.iter().all(matters) {
            return;
        }
        let all = self
            .notes
            .iter()
            .flat_map(|(process, notes)| notes.iter().map(|note| record_of(process, note)));
        let (recorded, unrecorded): (Vec<_>, _) = all
            .filter(matters)
            .partition(|crash| zone.state.has_crash(crash) || self.recorded.contains(&crash.id()));
        (self.recorded, self.unrecorded) =
            (recorded.iter().map(CrashRecord::id).collect(), unrecorded);
        let list = PoisonList {
            culprits: poison(self.all_crashes(zone)),
            released: zone
                .state
                .crashes()
                .filter(|one| one.is_released)
                .map(|one| (one.process.clone(), one.at_millis))
                .collect(),
            own_notes: zone.poison.own_notes.clone(),
            halted: self.why_halted(zone).unwrap_or_default(),
        };
        if let Some(lead) = &mut zone.lead {
            lead.seen.contained = list.volumes().collect();
        }
        if list != *zone.poison {
            tracing::warn!(contained = ?list.culprits, halted = list.halted, "poison");
            zone.set_poison(list);
            catalogue.discard();
        }
    }

    /// The command for crashes that are not committed. For an entry, which this leader has applied, that is the verdict.
    pub(crate) fn crashes_to_record(&self, zone: &Zone) -> Option<ZoneAction> {
        let due = self.unrecorded.iter().filter(|crash| crash.entry <= zone.applied.0);
        let crashes = Vec::from_iter(due.take(CRASHES_MAX / 4).cloned());
        (!crashes.is_empty()).then_some(ZoneAction::RecordCrashes { token: None, crashes })
    }

    /// Without deleted volumes. These stay contained, because their clients may go on sending.
    pub(crate) fn shown_poison(&self, zone: &Zone) -> Vec<v1::Poison> {
        let shown = |culprit: &String| {
            let crashes = || self.all_crashes(zone).filter(|crash| crash.blames(culprit));
            let owner = match culprit.parse() {
                Ok(id) => {
                    &zone.state.volume(id).filter(|_| zone.state.recycled(id).is_none())?.name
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
        zone.poison.culprits.iter().filter_map(shown).collect()
    }

    pub(crate) fn release_poison(
        &self,
        zone: &Zone,
        now: Now,
        request: &v1::ReleasePoisonRequest,
    ) -> Result<CallStep, ApiError> {
        let token =
            token(&request.client_token, TokenNumber::ReleasePoison, &[&request.encode_to_vec()])?;
        let is_repeated = zone.replayed(token.as_ref())?.is_some();
        let culprit = zone
            .find(&request.culprit)
            .map_or_else(|_| request.culprit.clone(), |volume| volume.id.to_string());
        if !is_repeated && !zone.poison.culprits.contains(&culprit) {
            return Err(api_error::invalid(
                "culprit",
                format!(
                    "{} contains no such thing; `ashlar health` lists what is contained",
                    zone.id()
                ),
            ));
        }
        let crashes = self
            .all_crashes(zone)
            .filter(|crash| crash.blames(&culprit))
            .map(|crash| CrashRecord { is_released: true, ..crash.clone() });
        let action = ZoneAction::RecordCrashes { token, crashes: crashes.collect() };
        commit_unless_done(
            zone,
            now,
            action,
            Reply::ReleasePoison(Default::default()),
            request.dry_run || is_repeated,
        )
    }
}

fn record_of(process: &str, note: &CrashNote) -> CrashRecord {
    let CrashNote { at_millis, entry, culprit, caller, .. } = note.clone();
    CrashRecord { process: process.into(), at_millis, culprit, caller, entry, ..Default::default() }
}

fn member_name(id: u64) -> String {
    format!("member-{id}")
}
