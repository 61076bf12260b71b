//! Runs the floods and the noisy neighbour of a scenario, and probes what another caller gets meanwhile.

use std::cell::{Cell, RefCell};
use std::time::{Duration, Instant};

use anyhow::Context;
use ashlar_bench::control::{
    CallMix, Flood, FloodSpec, NamedCaller, ProbeResults, ZoneTarget, probe_attaches,
    recovery_time, response_time,
};
use ashlar_proto::v1;
use tokio::time::{sleep, sleep_until};

use crate::load::context::{END_WITHIN, ScenarioRun};
use crate::load::noisy::NoisyVolume;
use crate::load::workload::CHUNK_BYTES;
use crate::region::api::ZoneApi;
use crate::scenario::FloodStep;
use crate::verdict::Injection;
use crate::verdict::overload::{FloodOutcome, OverloadEvidence};

const SECOND: Duration = Duration::from_secs(1);
/// A script counts as slowed once it was refused, and served below a quarter of its peak for this many seconds.
const SLOWED_SECONDS: u32 = 10;

/// The overloads of a run.
pub(crate) struct Overloads<'a> {
    run: &'a ScenarioRun<'a>,
    target: ZoneTarget,
    /// Of the volumes that floods and probes create.
    prefix: String,
    /// A caller that does not flood, and the volume that it attaches. Absent if other faults could fail its calls.
    probe: Option<(NamedCaller, String)>,
    noisy: Vec<NoisyVolume>,
    pub(crate) evidence: RefCell<OverloadEvidence>,
}

impl<'a> Overloads<'a> {
    /// Creates the volumes that they need.
    pub(crate) async fn prepare(
        run: &'a ScenarioRun<'a>,
        api: &mut ZoneApi,
    ) -> anyhow::Result<Self> {
        let (place, scenario) = (run.place, run.scenario);
        let target =
            ZoneTarget { zone: place.zone.to_owned(), endpoints: api.endpoints().to_vec() };
        let (prefix, mut probe, mut noisy) = (format!("{}-flood-", place.volume), None, Vec::new());
        if !scenario.floods.is_empty() {
            place.faults.record(|undo| undo.crowd(place.zone, &prefix))?;
            if scenario.outage.is_none() && !scenario.steps.iter().any(|step| step.is_of_member()) {
                let name = format!("{}-probe", place.volume);
                probe = Some((
                    NamedCaller::new(&target, &name, 0)?,
                    run.create(api, &name, CHUNK_BYTES).await?,
                ));
            }
        }
        if scenario.noisy_neighbour.is_some() {
            for zone in [place.other_zone()?.zone, place.zone.to_owned()] {
                noisy.push(NoisyVolume::create(run, zone).await?);
            }
        }
        Ok(Self { run, target, prefix, probe, noisy, evidence: RefCell::default() })
    }

    /// Runs each once. The load `began` at that moment.
    pub(crate) async fn round(&self, began: Instant) -> Vec<Injection> {
        let (round, injections) = (Instant::now(), RefCell::new(Vec::new()));
        let seconds = |at: Instant| at.duration_since(began).as_secs_f64();
        let begin = |fault: String, role: &str| {
            let at = seconds(Instant::now());
            self.run.announce(&format!("{at:5.1} s  {fault}"));
            Injection {
                fault,
                role: role.to_owned(),
                from_seconds: at,
                to_seconds: at,
                problem: None,
            }
        };
        let end = |mut injection: Injection, ended: anyhow::Result<Instant>| {
            match ended {
                Ok(at) => injection.to_seconds = seconds(at),
                Err(error) => injection.problem = Some(format!("{error:#}")),
            }
            injections.borrow_mut().push(injection);
        };
        let floods = async {
            for step in &self.run.scenario.floods {
                sleep_until((round + step.at).into()).await;
                let injection = begin(format!("flood of {} callers", step.callers), "members");
                let outcome = self.flood(step).await;
                end(
                    injection,
                    outcome
                        .map(|flood| self.evidence.borrow_mut().floods.push_mut(flood).period.end),
                );
            }
        };
        let noise = async {
            let turns = self.run.scenario.noisy_neighbour.as_ref().map_or(0, |noisy| noisy.turns);
            for volume in (0..turns).flat_map(|_| &self.noisy) {
                let injection = begin(format!("noisy neighbour in zone {}", volume.zone), "nodes");
                let outcome = volume.clone().write().await;
                end(
                    injection,
                    outcome.map(|turn| self.evidence.borrow_mut().turns.push_mut(turn).period.end),
                );
            }
        };
        tokio::join!(Box::pin(floods), Box::pin(noise));
        injections.take()
    }

    async fn flood(&self, step: &FloodStep) -> anyhow::Result<FloodOutcome> {
        let Some((caller, volume)) = &self.probe else { return Ok(self.call(step).await?.1) };
        let term =
            async || anyhow::Ok(caller.retrying(v1::GetStatusRequest::default()).await?.term);
        let quiet = response_time(caller, &self.prefix).await.context("call the quiet zone")?;
        let (first_term, goes_on) = (term().await?, Cell::new(true));
        let (mut attaches, mut others) = (ProbeResults::default(), ProbeResults::default());
        let flood = async {
            let called = self.call(step).await;
            goes_on.set(false);
            let (_connected, outcome) = called?;
            let recovery = recovery_time(caller, &self.prefix, quiet, END_WITHIN).await;
            anyhow::Ok(FloodOutcome { recovery, ..outcome })
        };
        // Among many callers, one more may be refused a list or a create. Beside a single script it may not.
        let other_calls = async {
            while step.calls == CallMix::Script && goes_on.get() {
                others.time(response_time(caller, &self.prefix)).await;
                sleep(SECOND).await;
            }
        };
        let (outcome, (), ()) = tokio::join!(
            flood,
            probe_attaches(caller, volume, &mut attaches, || goes_on.get()),
            other_calls
        );
        let new_terms = term().await?.saturating_sub(first_term);
        Ok(FloodOutcome { attaches: Some(attaches), others, new_terms, ..outcome? })
    }

    /// Lets the callers call. Their last calls stay in flight until the flood is dropped.
    async fn call(&self, step: &FloodStep) -> anyhow::Result<(Flood, FloodOutcome)> {
        let flood = Flood::start(FloodSpec {
            target: self.target.clone(),
            prefix: self.prefix.clone(),
            callers: step.callers,
            mix: step.calls,
            period: Duration::ZERO,
            obeys_retry_after: true,
        });
        let (flood, mut outcome) = (flood.await?, FloodOutcome::new(step));
        let (mut peak, mut slow_seconds) = (0, 0);
        while let Some(left) = step.lasts.checked_sub(outcome.period.start.elapsed())
            && !outcome.was_slowed
        {
            sleep(SECOND.min(left)).await;
            let counts = flood.take_counts();
            outcome.served += u64::from(counts.served);
            outcome.shed += u64::from(counts.shed);
            peak = counts.served.max(peak);
            slow_seconds =
                if outcome.shed > 0 && counts.served < peak / 4 { slow_seconds + 1 } else { 0 };
            outcome.was_slowed = step.calls == CallMix::Script && slow_seconds >= SLOWED_SECONDS;
        }
        flood.set_calling(false);
        outcome.period.end = Instant::now();
        anyhow::ensure!(outcome.served + outcome.shed > 0, "no call was answered");
        Ok((flood, outcome))
    }
}
