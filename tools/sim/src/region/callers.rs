//! Callers: each zone has a stream of calls to random members, for all zones.
//!
//! Callers do not wait for answers: the next call and its time are drawn before, so that the calls do not depend
//! on faults. They delete what they have created later, by its id.

use super::{CallReply, NAMES, STRUCK};
use crate::run::SimOptions;
use ashlar_controlplane::member::{Reply, Request};
use ashlar_env::rng::{Rng, SeededRng};
use ashlar_proto::v1;
use ashlar_types::limit::CHUNK_BYTES_FLOOR;
use ashlar_types::{Time, ZoneId};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// Calls per second of a zone's callers, unless a scenario sets it.
const PER_SECOND: u64 = 30;
/// Of 100 calls, how many create a volume, and how many delete one.
const CREATES: u64 = 3;
const DELETES: u64 = 3;
/// A volume is deleted after this many later ones were created.
const KEPT: usize = 2;
/// Deadline of a call.
pub(super) const CALLER_TIMEOUT: Duration = Duration::from_secs(5);

/// Kinds of calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum SimCallKind {
    Status,
    Get,
    Map,
    Create,
    Delete,
    /// Asks every zone.
    Find,
    /// Asks every zone.
    List,
}

/// A finished call.
#[derive(Debug)]
pub(super) struct FinishedCall {
    pub(super) kind: SimCallKind,
    pub(super) from: usize,
    /// The zone that it was for; `None`: all zones.
    pub(super) to: Option<usize>,
    pub(super) asked: Time,
    pub(super) took: Duration,
    pub(super) answer: CallReply,
}

/// The next call.
#[derive(Debug)]
pub(super) struct NextCall {
    pub(super) kind: SimCallKind,
    pub(super) to: Option<usize>,
    /// The member that it calls.
    pub(super) member: u64,
    pub(super) request: Request,
}

/// The callers of one zone.
#[derive(Debug)]
pub(super) struct ZoneCallers {
    zone: usize,
    asks_abroad: bool,
    rng: SeededRng,
    per_second: u64,
    creates: u64,
    /// Volumes are created only in the zone with faults, so that the others do not fill up.
    creates_there: bool,
    made: u64,
    /// Volumes to delete, by zone.
    volumes: BTreeMap<usize, VecDeque<String>>,
    /// The volume of each zone's client.
    demos: Vec<String>,
}

impl ZoneCallers {
    pub(super) fn new(zone: usize, asks_abroad: bool, options: &SimOptions) -> Self {
        let calls = options.scenario.and_then(|scenario| scenario.calls);
        Self {
            zone,
            asks_abroad,
            rng: SeededRng::stream(options.seed, &format!("callers of zone {zone}")),
            per_second: calls.map_or(PER_SECOND, |calls| calls.per_second),
            creates: calls.map_or(CREATES, |calls| calls.creates),
            creates_there: calls.is_some(),
            made: 0,
            volumes: BTreeMap::new(),
            demos: Vec::new(),
        }
    }

    /// The volumes that clients use, by zone.
    pub(super) fn knows(&mut self, demos: &[String]) {
        self.demos = demos.to_vec();
    }

    /// Creates no volumes from now on.
    pub(super) const fn stop_creating_volumes(&mut self) {
        self.creates = 0;
    }

    /// All faults have ended: goes back to the usual number of calls.
    pub(super) fn restore_normal_call_rate(&mut self) {
        self.per_second = PER_SECOND.min(self.per_second);
        self.creates = CREATES.min(self.creates);
        self.creates_there = false;
    }

    /// Time until the next call.
    pub(super) fn pause(&mut self) -> Duration {
        let twice = 2_000_000_000 / self.per_second.max(1);
        Duration::from_nanos(self.rng.below(twice.max(1)))
    }

    /// Draws the next call. Every kind of call takes the same number of random numbers.
    pub(super) fn next_call(&mut self) -> Option<NextCall> {
        let member = 1 + self.rng.below(super::MEMBERS as u64);
        let drawn = usize::try_from(self.rng.below(NAMES.len() as u64)).unwrap_or(0);
        let what = self.rng.below(100);
        let to = if self.asks_abroad { drawn } else { self.zone };
        let (name, demo) = (NAMES.get(to)?, self.demos.get(to)?.clone());
        let one = |kind, request| Some(NextCall { kind, to: Some(to), member, request });
        let all = |kind, request| Some(NextCall { kind, to: None, member, request });
        let creates_to = if self.creates_there { STRUCK } else { to };
        match what {
            what if what < self.creates => {
                self.made += 1;
                let (zone, made) = (self.zone, self.made);
                let name = format!("made-{zone}-{made}");
                let request = create(&name, NAMES.get(creates_to)?);
                Some(NextCall { kind: SimCallKind::Create, to: Some(creates_to), member, request })
            }
            what if what < self.creates + DELETES => {
                let known = self.volumes.entry(to).or_default();
                let volume = if known.len() > KEPT { known.pop_front() } else { None };
                let volume = volume?;
                let client_token = format!("delete-{volume}");
                let request =
                    v1::DeleteVolumeRequest { volume, client_token, ..Default::default() };
                one(SimCallKind::Delete, Request::DeleteVolume(request))
            }
            // Callers that ask no other zone do not list all zones.
            50..=59 if self.asks_abroad => {
                all(SimCallKind::List, Request::ListVolumes(v1::ListVolumesRequest::default()))
            }
            60..=69 if self.asks_abroad => {
                let request =
                    v1::GetVolumeRequest { volume: format!("named-{name}"), ..Default::default() };
                all(SimCallKind::Find, Request::GetVolume(request))
            }
            0..=79 => one(
                SimCallKind::Get,
                Request::GetVolume(v1::GetVolumeRequest { volume: demo, ..Default::default() }),
            ),
            80..=89 => {
                let request = v1::GetVolumeMapRequest { volume: demo, ..Default::default() };
                one(SimCallKind::Map, Request::GetVolumeMap(request))
            }
            _rest => {
                let zone = (*name).to_owned();
                one(
                    SimCallKind::Status,
                    Request::GetStatus(v1::GetStatusRequest { zone, ..Default::default() }),
                )
            }
        }
    }

    /// Handles a finished call.
    pub(super) fn learns(&mut self, done: &FinishedCall) {
        if let (Ok(Reply::CreateVolume(reply)), Some(to)) = (&done.answer, done.to)
            && let Some(volume) = &reply.volume
        {
            self.volumes.entry(to).or_default().push_back(volume.id.clone());
        }
    }
}

pub(super) fn create(name: &str, zone: &str) -> Request {
    Request::CreateVolume(v1::CreateVolumeRequest {
        name: name.to_owned(),
        size_bytes: CHUNK_BYTES_FLOOR,
        copies: 3,
        chunk_bytes: CHUNK_BYTES_FLOOR,
        client_token: format!("create-{name}"),
        zone: zone.to_owned(),
        ..Default::default()
    })
}

/// Name of the volume in each zone that callers look up by name.
pub(super) fn named_volume(zone: ZoneId) -> Request {
    create(&format!("named-{zone}"), &zone.to_string())
}
