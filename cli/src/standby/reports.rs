//! Watches this host's I/O and tells the leader of it every second, on threads that no mount can block.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use ashlar_client::daemon;
use ashlar_env::task::spawn_thread;
use ashlar_proto::v1::{self, StandbyState};

use crate::connect::{self, ZoneClient};

const EVERY: Duration = Duration::from_secs(1);
/// A member that hangs must not make this host seem silent.
const ANSWER_WITHIN: Duration = Duration::from_millis(1_500);

#[derive(Debug, Default)]
struct ReportSlot {
    state: StandbyState,
    /// By volume, its oldest request and since when it is that one.
    oldest: BTreeMap<String, (Option<u64>, Instant)>,
    /// The generations of which a daemon has said that they are fenced, by volume.
    fenced: BTreeMap<String, u64>,
    answers: Vec<v1::ReportStandbyResponse>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct StandbyReports(Arc<Mutex<ReportSlot>>);

impl StandbyReports {
    pub(super) fn start(
        control: ZoneClient,
        attachments: PathBuf,
        volumes: Vec<String>,
        name: String,
    ) -> std::io::Result<Self> {
        let reports = Self::default();
        reports.set_state(StandbyState::Waiting);
        let (own, watched) = (reports.clone(), volumes.clone());
        spawn_thread("standby-io", move || own.watch(&attachments, &watched))?;
        let (own, host) = (
            reports.clone(),
            v1::StandbyHost { name, process: connect::jitter(), ..Default::default() },
        );
        spawn_thread("standby", move || {
            own.report(control.with_timeout(ANSWER_WITHIN), &volumes, &host)
        })?;
        Ok(reports)
    }

    fn slot(&self) -> MutexGuard<'_, ReportSlot> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn set_state(&self, state: StandbyState) {
        let mut slot = self.slot();
        if std::mem::replace(&mut slot.state, state) != state {
            slot.oldest.values_mut().for_each(|(_, since)| *since = Instant::now());
        }
    }

    /// One for each volume, and each of them once; or none.
    pub(super) fn take_answers(&self) -> Vec<v1::ReportStandbyResponse> {
        std::mem::take(&mut self.slot().answers)
    }

    pub(super) fn is_fenced(&self, volume: &str, generation: u64) -> bool {
        self.slot().fenced.get(volume) == Some(&generation)
    }

    fn watch(&self, attachments: &std::path::Path, volumes: &[String]) {
        for volume in volumes.iter().cycle() {
            std::thread::sleep(super::CHECK_EVERY);
            // A daemon that does not answer makes no progress.
            let Ok(report) =
                daemon::find(attachments, volume).map(|folder| daemon::report(&folder)).transpose()
            else {
                continue;
            };
            let (mut slot, request) =
                (self.slot(), report.as_ref().and_then(|report| report.oldest_request));
            if request.is_none()
                || slot.oldest.get(volume).is_none_or(|(known, _)| *known != request)
            {
                slot.oldest.insert(volume.clone(), (request, Instant::now()));
            }
            let fenced = report.filter(|report| report.status.fenced.is_some());
            slot.fenced.extend(fenced.map(|report| (volume.clone(), report.status.generation)));
        }
    }

    fn now(&self, host: &v1::StandbyHost) -> v1::StandbyHost {
        let slot = self.slot();
        let has_volumes = matches!(slot.state, StandbyState::Starting | StandbyState::Active);
        let stuck = slot
            .oldest
            .values()
            .map(|(_, since)| since.elapsed())
            .max()
            .filter(|_| has_volumes)
            .unwrap_or_default();
        v1::StandbyHost {
            state: slot.state.into(),
            stuck_millis: u64::try_from(stuck.as_millis()).unwrap_or(u64::MAX),
            ..host.clone()
        }
    }

    fn report(&self, mut control: ZoneClient, volumes: &[String], host: &v1::StandbyHost) {
        let (zone, mut is_cut_off) = (super::zone_of(volumes), false);
        loop {
            let began = Instant::now();
            let ask = |volume: &String| {
                control.ask(
                    "report",
                    &v1::ReportStandbyRequest {
                        volume: volume.clone(),
                        host: Some(self.now(host)),
                        ..Default::default()
                    },
                )
            };
            let answers: Result<Vec<_>, _> = volumes.iter().map(ask).collect();
            match (&answers, std::mem::replace(&mut is_cut_off, answers.is_err())) {
                (Err(failure), false) => tracing::warn!(
                    "cannot report to the control plane: {}",
                    failure.outermost_cause()
                ),
                (Ok(_), true) => tracing::info!("the control plane takes reports again"),
                _ => {}
            }
            self.slot().answers = answers.unwrap_or_default();
            if is_cut_off || began.elapsed() > EVERY / 2 {
                // The member that answers first may itself be cut off from the leader, so they take turns.
                let mut endpoints = control.endpoints().to_vec();
                endpoints.rotate_left(1);
                let others = ZoneClient::of(endpoints).with_timeout(ANSWER_WITHIN);
                control = others.nearest_first(zone.as_deref()).unwrap_or(control);
            }
            std::thread::sleep(EVERY.saturating_sub(began.elapsed()));
        }
    }
}
