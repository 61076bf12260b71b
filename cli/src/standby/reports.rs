//! Tells the leader every second how this host is, on a thread that no mount can block.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use ashlar_proto::v1::{self, StandbyState};

use crate::connect::ZoneClient;

const EVERY: Duration = Duration::from_secs(1);
/// A member that hangs must not make this host seem silent.
const ANSWER_WITHIN: Duration = Duration::from_millis(1_500);

#[derive(Debug, Default)]
struct ReportSlot {
    state: StandbyState,
    stuck_since: Option<Instant>,
    answer: Option<v1::ReportStandbyResponse>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct StandbyReports(Arc<Mutex<ReportSlot>>);

impl StandbyReports {
    pub(super) fn start(
        control: ZoneClient,
        volume: String,
        name: String,
    ) -> std::io::Result<Self> {
        let reports = Self::default();
        reports.set_state(StandbyState::Waiting);
        let own = reports.clone();
        ashlar_env::task::spawn_thread("standby", move || {
            own.run(control.with_timeout(ANSWER_WITHIN), &volume, &name)
        })?;
        Ok(reports)
    }

    fn slot(&self) -> MutexGuard<'_, ReportSlot> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn set_state(&self, state: StandbyState) {
        self.slot().state = state;
    }

    pub(super) fn set_stuck_since(&self, since: Instant) {
        self.slot().stuck_since = Some(since);
    }

    /// Each answer once.
    pub(super) fn take_answer(&self) -> Option<v1::ReportStandbyResponse> {
        self.slot().answer.take()
    }

    fn host(&self, name: &str) -> v1::StandbyHost {
        let slot = self.slot();
        let stuck = slot
            .stuck_since
            .filter(|_| slot.state == StandbyState::Active)
            .map(|since| since.elapsed())
            .unwrap_or_default();
        v1::StandbyHost {
            name: name.to_owned(),
            state: slot.state.into(),
            stuck_millis: u64::try_from(stuck.as_millis()).unwrap_or(u64::MAX),
            heard_millis_ago: 0,
        }
    }

    fn run(&self, mut control: ZoneClient, volume: &str, name: &str) {
        let (zone, mut is_cut_off) =
            (volume.parse::<ashlar_types::VolumeId>().map(|id| id.zone.to_string()).ok(), false);
        loop {
            let (began, request) = (
                Instant::now(),
                v1::ReportStandbyRequest {
                    volume: volume.to_owned(),
                    host: Some(self.host(name)),
                    ..Default::default()
                },
            );
            let answer = control.ask("report", &request);
            match (&answer, std::mem::replace(&mut is_cut_off, answer.is_err())) {
                (Err(failure), false) => tracing::warn!(
                    "the control plane does not answer: {}",
                    failure.innermost_cause()
                ),
                (Ok(_), true) => tracing::info!("the control plane answers again"),
                _ => {}
            }
            self.slot().answer = answer.ok();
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
