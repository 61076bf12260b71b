//! Watches this host's I/O and tells the leader of it every second, on threads that no mount can block.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use ashlar_client::daemon;
use ashlar_env::task::spawn_thread;
use ashlar_host_core::{
    GroupReport, HostReport, HostState, StandbyAction, StandbyCore, StandbyInput,
};
use ashlar_proto::v1::{self, StandbyState};
use ashlar_types::Time;

use crate::connect::{self, ZoneClient};

const EVERY: Duration = Duration::from_secs(1);
/// A member that hangs must not make this host seem silent.
const ANSWER_WITHIN: Duration = Duration::from_millis(1_500);

/// The core and its clock. No thread does I/O while it has the lock.
#[derive(Clone, Debug)]
pub(super) struct SharedStandby {
    core: Arc<Mutex<StandbyCore>>,
    began: Instant,
}

impl SharedStandby {
    pub(super) fn start(
        core: StandbyCore,
        control: ZoneClient,
        attachments: PathBuf,
        volumes: Vec<String>,
    ) -> std::io::Result<Self> {
        let shared = Self { core: Arc::new(Mutex::new(core)), began: Instant::now() };
        let (own, watched) = (shared.clone(), volumes.clone());
        spawn_thread("standby-io", move || own.watch(&attachments, &watched))?;
        let own = shared.clone();
        spawn_thread("standby", move || {
            own.report(control.with_timeout(ANSWER_WITHIN), &volumes, connect::jitter())
        })?;
        Ok(shared)
    }

    fn core(&self) -> MutexGuard<'_, StandbyCore> {
        self.core.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn now(&self) -> Time {
        Time::ZERO + self.began.elapsed()
    }

    pub(super) fn handle(&self, input: StandbyInput) -> VecDeque<StandbyAction> {
        let mut outbox = VecDeque::new();
        self.core().handle(self.now(), input, &mut outbox);
        outbox
    }

    pub(super) fn has_volumes(&self) -> bool {
        matches!(self.core().report(self.now()).state, HostState::Starting | HostState::Active)
    }

    fn watch(&self, attachments: &std::path::Path, volumes: &[String]) {
        for (volume, id) in volumes.iter().enumerate().cycle() {
            std::thread::sleep(super::CHECK_EVERY);
            // A daemon that does not answer makes no progress.
            let Ok(report) =
                daemon::find(attachments, id).map(|folder| daemon::report(&folder)).transpose()
            else {
                continue;
            };
            let oldest = report.as_ref().and_then(|report| report.oldest_request);
            let fenced = report.filter(|report| report.status.fenced.is_some());
            let fenced = fenced.map(|report| report.status.generation);
            self.handle(StandbyInput::Progress { volume, oldest, fenced });
        }
    }

    fn host(&self, process: u64) -> v1::StandbyHost {
        let HostReport { name, state, stuck_millis, heard_millis_ago, unfit } =
            self.core().report(self.now());
        let state = match state {
            HostState::Waiting => StandbyState::Waiting,
            HostState::Starting => StandbyState::Starting,
            HostState::Active => StandbyState::Active,
            HostState::Resting => StandbyState::Resting,
        };
        v1::StandbyHost {
            name,
            state: state.into(),
            stuck_millis,
            heard_millis_ago,
            process,
            unfit,
        }
    }

    fn report(&self, mut control: ZoneClient, volumes: &[String], process: u64) {
        let (zone, mut is_cut_off) = (super::zone_of(volumes), false);
        loop {
            let began = Instant::now();
            let ask = |volume: &String| {
                control.ask(
                    "report",
                    &v1::ReportStandbyRequest {
                        volume: volume.clone(),
                        host: Some(self.host(process)),
                        ..Default::default()
                    },
                )
            };
            let answers: Result<Vec<_>, _> = volumes.iter().map(ask).collect();
            match (&answers, std::mem::replace(&mut is_cut_off, answers.is_err())) {
                (Err(failure), false) => tracing::warn!(
                    target: "ashlar::standby::reports", "cannot report to the control plane: {}",
                    failure.outermost_cause()
                ),
                (Ok(_), true) => {
                    tracing::info!(target: "ashlar::standby::reports", "the control plane takes reports again")
                }
                _ => {}
            }
            self.handle(StandbyInput::Answers(answers.into_iter().flatten().map(group).collect()));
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

fn group(answer: v1::ReportStandbyResponse) -> GroupReport {
    let host = |host: v1::StandbyHost| HostReport {
        state: match host.state() {
            StandbyState::Unspecified | StandbyState::Waiting => HostState::Waiting,
            StandbyState::Starting => HostState::Starting,
            StandbyState::Active => HostState::Active,
            StandbyState::Resting => HostState::Resting,
        },
        name: host.name,
        stuck_millis: host.stuck_millis,
        heard_millis_ago: host.heard_millis_ago,
        unfit: host.unfit,
    };
    GroupReport {
        hosts: answer.hosts.into_iter().map(host).collect(),
        switch_to: answer.switch_to,
        watched_millis: answer.watched_millis,
        attached_to: answer.attached_to,
        attached_millis: answer.attached_millis,
        generation: answer.generation,
    }
}
