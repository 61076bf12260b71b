//! Changes this host's network in its turn, and undoes the change if it does harm. Nothing runs on another host.

mod guard;
mod judge;

use crate::connect::{client_token, jitter};
use crate::{Admin, Failure, FailureKind, failure, v1};
use ashlar_types::texts::NetworkProblem;
use guard::GuardedChange;
use judge::{ChangeJudge, ZoneProblems};
use std::net::{SocketAddr, UdpSocket};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

const LOOK_EVERY: Duration = Duration::from_millis(500);
/// An election fits.
const ANSWER_WITHIN: Duration = Duration::from_secs(3);
/// For each of: moving primaries away, the two commands, and the zone's recovery.
const STEP_WITHIN: Duration = Duration::from_secs(60);
/// The zone takes no longer text.
const HARM_BYTES_MAX: usize = 200;
/// A network that drops large packets one way takes 8 s to show.
const WATCH_MIN: Duration = Duration::from_secs(10);

/// Options of [`Admin::change_network`].
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct NetworkChangeOptions {
    /// The host's zone; required if the region has several.
    pub zone: String,
    /// The nodes that the change concerns; by default those with an address of this host.
    pub nodes: Vec<u32>,
    /// How long the zone is watched after the change; a minute by default, and at least 10 s.
    pub watch: Duration,
    /// How long new problems of networks may last in all; 10 s by default.
    pub tolerate: Duration,
    /// Change a zone that has problems already. Only new ones count then.
    pub accept_problems: bool,
}

impl Default for NetworkChangeOptions {
    fn default() -> Self {
        let (watch, tolerate) = (Duration::from_secs(60), Duration::from_secs(10));
        Self { zone: String::new(), nodes: Vec::new(), watch, tolerate, accept_problems: false }
    }
}

/// A change that was kept.
#[derive(Debug, Clone, serde::Serialize)]
#[non_exhaustive]
pub struct NetworkChange {
    /// This host's name.
    pub host: String,
    /// Its nodes.
    pub nodes: Vec<u32>,
}

struct StagedChange<'a> {
    admin: &'a Admin,
    options: NetworkChangeOptions,
    /// What all its steps have in common.
    request: v1::StageNetworkChangeRequest,
    progress: &'a (dyn Fn(&str) + Sync),
    /// The nodes that it has put into maintenance.
    maintained: Vec<u32>,
}

const WHAT: &str = "change this host's network";
const INTERRUPTED: &str = "the command was interrupted";

impl Admin {
    /// Waits for this host's turn, checks the zone's networks, moves its primaries away, runs the shell command `apply`,
    /// and watches. It runs `undo` if that does harm or cuts the host off, and also if `stop` completes, or the
    /// future or the process ends.
    ///
    /// # Errors
    /// If the change was not made, or was undone. The latter stops the changes of all other hosts.
    pub async fn change_network(
        &self,
        [apply, undo]: [&str; 2],
        options: NetworkChangeOptions,
        progress: &(dyn Fn(&str) + Sync),
        stop: impl Future<Output = ()>,
    ) -> Result<NetworkChange, Failure> {
        if !guard::is_valid(apply).await || !guard::is_valid(undo).await {
            return Err(Failure::new(FailureKind::Usage, WHAT).because(
                "both --apply and --undo must be valid shell commands, whose programs exist",
            ));
        }
        if options.watch < WATCH_MIN {
            return Err(Failure::new(FailureKind::Usage, WHAT)
                .because("watch for at least 10 s: harm takes time to show"));
        }
        let host = std::fs::read_to_string("/proc/sys/kernel/hostname")
            .unwrap_or_default()
            .trim()
            .to_owned();
        let lasts =
            (STEP_WITHIN * 3).saturating_add(options.watch).saturating_add(options.tolerate);
        let request = v1::StageNetworkChangeRequest {
            zone: options.zone.clone(),
            change: jitter() | 1,
            host: host.clone(),
            for_millis: lasts.as_millis().try_into().unwrap_or(u64::MAX),
            ..Default::default()
        };
        let mut staged =
            StagedChange { admin: self, options, request, progress, maintained: Vec::new() };
        let (mut stop, interrupted) =
            (std::pin::pin!(stop), || Failure::new(FailureKind::Error, WHAT).because(INTERRUPTED));
        let prepared = tokio::select! {
            prepared = Box::pin(staged.prepare()) => prepared,
            () = &mut stop => Err(interrupted()),
        };
        let outcome = match prepared {
            Ok(before) => Box::pin(staged.change([apply, undo], before, stop)).await,
            Err(refusal) => {
                drop(staged.finish().await);
                Err(refusal)
            }
        };
        outcome.map(|()| NetworkChange { host, nodes: staged.options.nodes })
    }

    /// Lets network changes begin again after one has failed.
    ///
    /// # Errors
    /// If there is no such zone.
    pub async fn resume_network_changes(&self, zone: &str) -> Result<v1::NetworkTurn, Failure> {
        let (zone, step, client_token) =
            (zone.into(), v1::NetworkStep::Resume.into(), client_token());
        let request =
            v1::StageNetworkChangeRequest { zone, step, client_token, ..Default::default() };
        Ok(self.control.request("resume network changes", &request).await?.turn.unwrap_or_default())
    }
}

fn is_of_this_host(address: &str) -> bool {
    // A connected socket takes the address by which the host reaches that one. Nothing is sent.
    let route = |to: SocketAddr| {
        let socket = UdpSocket::bind(if to.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" })?;
        socket.connect(to).and_then(|()| socket.local_addr()).map(|from| from.ip() == to.ip())
    };
    address.parse().is_ok_and(|to| route(to).unwrap_or(false))
}

impl StagedChange<'_> {
    /// Fails once changes are stopped.
    async fn step(&self, step: v1::NetworkStep, harm: &str) -> Result<v1::NetworkTurn, Failure> {
        let mut harm = harm.replace(char::is_control, " ");
        harm.truncate(harm.floor_char_boundary(HARM_BYTES_MAX));
        let request = v1::StageNetworkChangeRequest {
            step: step.into(),
            harm,
            client_token: client_token(),
            ..self.request.clone()
        };
        let turn = self.admin.control.request(WHAT, &request).await?.turn.unwrap_or_default();
        if turn.stopped.is_empty() || step == v1::NetworkStep::Stop {
            return Ok(turn);
        }
        Err(Failure::new(FailureKind::Conflict, WHAT)
            .because(turn.stopped)
            .try_next("find the cause, then run `ashlar network change --resume`"))
    }

    async fn await_turn(&self) -> Result<(), Failure> {
        let mut awaited = 0;
        loop {
            let turn = self.step(v1::NetworkStep::Begin, "").await?;
            if turn.change == self.request.change {
                return Ok(());
            }
            if std::mem::replace(&mut awaited, turn.change) != turn.change {
                (self.progress)(&format!("waiting for the change on {}", turn.host));
            }
            sleep(LOOK_EVERY * 2).await;
        }
    }

    async fn look(
        &self,
        within: Duration,
    ) -> Result<(ZoneProblems, v1::GetStatusResponse), Failure> {
        let (control, zone) = (&self.admin.control, || self.options.zone.clone());
        let networks = v1::CheckNetworksRequest { zone: zone(), ..Default::default() };
        let health = v1::GetHealthRequest { zone: zone(), with_status: true, ..Default::default() };
        let (networks, health) = futures::try_join!(
            control.call(WHAT, within, &networks),
            control.call(WHAT, within, &health)
        )?;
        let status = health.status.unwrap_or_default();
        let members = status
            .members
            .iter()
            .filter(|one| !one.reachable && !one.leader)
            .map(|one| format!("member-{} is unreachable", one.id));
        let nodes = status
            .nodes
            .iter()
            .filter(|one| !one.cause.is_empty() && one.replicas > 0)
            .map(|one| format!("node-{} is not fully up", one.id));
        let stuck = status
            .stuck
            .iter()
            .filter(|one| one.since_millis >= 2_000)
            .filter_map(|one| Some(format!("{} is stuck", one.chunk.as_ref()?.volume)));
        let clients =
            status.troubled_clients.iter().map(|one| format!("requests to {} wait", one.volume));
        // MTUs differ until the last host has changed. One that does harm shows as a network that is down.
        let of_networks = networks
            .problems
            .into_iter()
            .filter(|problem| matches!(NetworkProblem::decode(problem), NetworkProblem::Other(_)))
            .chain(members)
            .chain(nodes)
            .collect();
        Ok((ZoneProblems { of_networks, of_volumes: stuck.chain(clients).collect() }, status))
    }

    /// Being cut off is a problem like any other.
    async fn problems(&self) -> ZoneProblems {
        let cut_off = |_| ZoneProblems {
            of_networks: ["the control plane does not answer this host".into()].into(),
            ..Default::default()
        };
        self.look(ANSWER_WITHIN).await.map_or_else(cut_off, |(problems, _)| problems)
    }

    async fn set_maintenance(&self, node: u32, left_millis: u64) -> Result<(), Failure> {
        let request = v1::SetMaintenanceRequest {
            zone: self.options.zone.clone(),
            node,
            maintenance: Some(v1::Maintenance { left_millis, reason: "network change".into() }),
            force: self.options.accept_problems,
            client_token: client_token(),
            ..Default::default()
        };
        self.admin
            .control
            .request(&format!("change the maintenance of node-{node}"), &request)
            .await
            .map(drop)
    }

    /// Gets the turn, checks the zone, and moves away what clients would wait for. Returns the problems that it has now.
    async fn prepare(&mut self) -> Result<ZoneProblems, Failure> {
        self.await_turn().await?;
        (self.progress)("checking the networks");
        let (control, zone) = (&self.admin.control, self.options.zone.clone());
        let (before, status) = self.look(control.within()).await?;
        if self.options.nodes.is_empty() {
            self.options.nodes = status
                .nodes
                .iter()
                .filter(|one| is_of_this_host(&one.primary_address))
                .map(|one| one.id)
                .collect();
        }
        if self.options.nodes.is_empty() {
            failure::warn(
                "no node of the zone has an address of this host, so no primaries move; see --nodes",
            );
        }
        let (nodes, members) = (
            self.options.nodes.clone(),
            status.members.iter().filter(|one| is_of_this_host(&one.address)),
        );
        let members: Vec<u64> = members.map(|one| one.id).collect();
        let stop = v1::CheckStopRequest {
            zone: zone.clone(),
            nodes: nodes.clone(),
            members: members.clone(),
        };
        let without = control
            .request(WHAT, &stop)
            .await?
            .problems
            .into_iter()
            .map(|it| format!("without this host, {it}"));
        let all: Vec<_> = before
            .of_volumes
            .iter()
            .chain(&before.of_networks)
            .cloned()
            .chain(without)
            .take(5)
            .collect();
        if !all.is_empty() && !self.options.accept_problems {
            return Err(Failure::new(FailureKind::Conflict, WHAT)
                .because(all.join("; "))
                .try_next("fix that first, or add --accept-problems"));
        }
        let other = status.members.iter().find(|one| {
            one.reachable && one.role() == v1::MemberRole::Voter && !members.contains(&one.id)
        });
        for node in
            status.nodes.iter().filter(|one| nodes.contains(&one.id) && one.maintenance.is_none())
        {
            (self.progress)(&format!("moving the primaries of node-{} away", node.id));
            self.set_maintenance(node.id, self.request.for_millis).await?;
            self.maintained.push(node.id);
        }
        if let Some(other) = other.filter(|_| members.contains(&status.leader)) {
            let transfer = v1::TransferLeaderRequest {
                zone,
                member: other.id,
                client_token: client_token(),
                dry_run: false,
            };
            control.request("move the zone's leader to another host", &transfer).await?;
        }
        self.await_handover(&before).await.map(|()| before)
    }

    /// Waits until the primaries have moved, and a new leader knows the networks.
    async fn await_handover(&self, before: &ZoneProblems) -> Result<(), Failure> {
        let (control, nodes) = (&self.admin.control, &self.options.nodes);
        let (began, mut last) = (Instant::now(), (u32::MAX, Instant::now()));
        loop {
            let (now, status) = self.look(control.within()).await?;
            let left = status
                .nodes
                .iter()
                .filter(|one| nodes.contains(&one.id))
                .map(|one| one.primaries)
                .sum();
            last = last.min((left, Instant::now()));
            // A volume with one replica keeps its primaries.
            let is_moved = left == 0 || last.1.elapsed() > ANSWER_WITHIN * 2;
            if (is_moved && now.of_networks.is_subset(&before.of_networks))
                || began.elapsed() > STEP_WITHIN
            {
                return Ok(());
            }
            sleep(LOOK_EVERY).await;
        }
    }

    async fn end_maintenance(&mut self) {
        for node in std::mem::take(&mut self.maintained) {
            if let Err(failure) = self.set_maintenance(node, 0).await {
                failure::warn(&format!("{failure}; it ends by itself"));
            }
        }
    }

    async fn finish(&mut self) -> Result<(), Failure> {
        self.end_maintenance().await;
        self.step(v1::NetworkStep::Finish, "").await.map(drop)
    }

    async fn change(
        &mut self,
        [apply, undo]: [&str; 2],
        before: ZoneProblems,
        stop: impl Future<Output = ()>,
    ) -> Result<(), Failure> {
        // Nothing is printed from here until the end: that could block.
        (self.progress)(&format!("applying, then watching for {} s", self.options.watch.as_secs()));
        let mut change = match GuardedChange::begin(apply, undo).await {
            Ok(change) => change,
            Err(error) => {
                return self.finish().await.and(Err(Failure::new(
                    FailureKind::Error,
                    "start a shell",
                )
                .because(error)));
            }
        };
        let mut judge = ChangeJudge { before, tolerated: self.options.tolerate };
        let watched = tokio::select! {
            watched = self.watch(&mut change, &mut judge) => watched,
            () = stop => Err(INTERRUPTED.into()),
        };
        let Err(harm) = watched else { return Ok(()) };
        let undone = match timeout(STEP_WITHIN, change.undo()).await {
            Ok(Ok(status)) if status.success() => self.await_recovery(&mut judge).await,
            Ok(Ok(status)) => format!("--undo failed too, with {status}"),
            Ok(Err(_)) | Err(_) => "--undo has not ended".to_owned(),
        };
        let stopped = match self.step(v1::NetworkStep::Stop, &format!("{harm}; {undone}")).await {
            Ok(_) => "the changes of other hosts are stopped",
            Err(_) => "the changes of other hosts stop when this turn runs out",
        };
        self.end_maintenance().await;
        let printed = Some(change.output())
            .filter(|it| !it.is_empty())
            .map(|it| format!("the commands printed: {it}"));
        let failure = [harm, undone, stopped.into()]
            .into_iter()
            .chain(printed)
            .fold(Failure::new(FailureKind::Error, WHAT), Failure::because);
        Err(failure.try_next("find the cause, then run `ashlar network change --resume`"))
    }

    /// Keeps the change, or returns its harm.
    async fn watch(
        &mut self,
        change: &mut GuardedChange,
        judge: &mut ChangeJudge,
    ) -> Result<(), String> {
        let (began, mut looked, mut applied) = (Instant::now(), Instant::now(), None);
        loop {
            sleep(LOOK_EVERY).await;
            match change.applied().await.map_err(|error| error.to_string())? {
                Some(status) if !status.success() => {
                    return Err(format!("--apply failed with {status}"));
                }
                Some(_) => applied = applied.or(Some(Instant::now())),
                None if began.elapsed() > STEP_WITHIN => {
                    return Err("--apply did not end in a minute".into());
                }
                None => {}
            }
            let problems = self.problems().await;
            let is_well =
                judge.look(std::mem::replace(&mut looked, Instant::now()).elapsed(), &problems)?;
            if is_well && applied.is_some_and(|at| at.elapsed() >= self.options.watch) {
                self.finish().await.map_err(|failure| failure.innermost_cause())?;
                return change.keep().await.map_err(|error| error.to_string());
            }
        }
    }

    async fn await_recovery(&self, judge: &mut ChangeJudge) -> String {
        let began = Instant::now();
        while began.elapsed() < STEP_WITHIN {
            if judge.look(Duration::ZERO, &self.problems().await) == Ok(true) {
                return "it is undone".into();
            }
            sleep(LOOK_EVERY).await;
        }
        "--undo has run, but the zone has not recovered".into()
    }
}
