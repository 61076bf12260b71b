//! Backend for the containers of `docker-compose.yml`.
//!
//! Compose is used only to list the project's containers; Docker does the rest. The restart policy does not restart a
//! container that was killed or stopped through Docker. A cut disconnects the container from the network, and healing
//! reconnects it with its old address. Other network faults and limits need root on the container host
//! (`compose/inside.rs`), as do disks and clocks (`compose/equipment.rs`).

use ashlar_proto::address::Address;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};

use anyhow::{Context, bail};
use serde_json::Value;

use super::delay::Delays;
use super::disk::DiskFaultInjector;
use super::operator::NOT_OF_A_PROCESS;
use super::port::Port;
use super::{
    Backend, BackendKind, Capabilities, ProcessRole, RegionProcess, RunningRegion, clock, command,
    cpu, limits,
};
use crate::region::faults::{ClockJump, Direction, Fault, FaultNetwork, ProcessFault};

mod equipment;
mod inside;

pub use equipment::DISK;

/// Port of the members, as in `docker/entry.sh`.
const MEMBER_PORT: u16 = 7_100;

/// Seconds to wait for a stopping container: `stop_grace_period` plus a margin.
const ENDS_WITHIN: &str = "25";

/// A panic of the main thread, SIGILL, SIGABRT, SIGBUS and SIGSEGV.
const CRASH_EXIT_CODES: [u64; 5] = [101, 132, 134, 135, 139];

/// The two Compose programs, newer first.
const TOOLS: [&[&str]; 2] = [&["docker", "compose"], &["docker-compose"]];

/// The containers of a project.
#[derive(Debug, Default)]
pub struct ComposeBackend {
    /// Name of the project, which prefixes its network names.
    project: String,
    /// Ids of the containers, by service.
    containers: BTreeMap<String, String>,
    /// The Docker command, with its leading arguments.
    docker: Vec<String>,
    /// Where network faults were injected. A restarted container has new interfaces, without the faults.
    ports: Mutex<Vec<(ProcessFault, Port)>>,
    /// Crashes that Docker has forgotten, by service.
    earlier_crashes: Mutex<BTreeMap<String, u64>>,
    delays: Delays,
    disks: DiskFaultInjector,
}

/// The region of the compose file in the current folder; `None` if it has no containers. `undo` is
/// the state file of its runs.
///
/// # Errors
/// If Docker or Compose is missing, does not answer, or finds no compose file.
pub fn find(undo: PathBuf) -> anyhow::Result<Option<RunningRegion>> {
    let works = |tool: &&&[&str]| command::run(&[**tool, &["version"]].concat(), "").is_ok();
    let tool = TOOLS.iter().find(works);
    let tool = tool.context("neither `docker compose` nor `docker-compose` can be run")?;
    let ids = command::run(&[*tool, &["ps", "-a", "-q"]].concat(), "")?;
    let ids: Vec<&str> = ids.split_whitespace().collect();
    if ids.is_empty() {
        return Ok(None);
    }
    let shown = command::run(&[&["docker", "inspect"], ids.as_slice()].concat(), "")?;
    region_of(&serde_json::from_str(&shown).context("parse the output of `docker inspect`")?, undo)
}

/// The region in the output of `docker inspect`; `None` if no container belongs to a region.
fn region_of(containers: &Value, undo: PathBuf) -> anyhow::Result<Option<RunningRegion>> {
    let mut compose =
        ComposeBackend { docker: vec!["docker".to_owned()], ..ComposeBackend::default() };
    let mut processes = Vec::new();
    for container in containers.as_array().context("`docker inspect` did not return a list")? {
        let label = |name: &str| {
            let labels = container.pointer("/Config/Labels")?;
            labels.get(format!("com.docker.compose.{name}"))?.as_str()
        };
        let (Some(service), Some(project)) = (label("service"), label("project")) else { continue };
        let Some(process) = process_of(container, service, project) else { continue };
        let id = container.get("Id").and_then(Value::as_str).context("a container has no id")?;
        project.clone_into(&mut compose.project);
        compose.containers.insert(service.to_owned(), id.to_owned());
        processes.push(process);
    }
    if processes.is_empty() {
        return Ok(None);
    }
    processes.sort_by(|a: &RegionProcess, b| a.name.cmp(&b.name));
    Ok(Some(RunningRegion {
        kind: BackendKind::Compose,
        processes,
        backend: Arc::new(compose),
        undo,
    }))
}

/// A node or member, from the name of its service, such as `a-node-1`; `None` for a client.
fn process_of(container: &Value, service: &str, project: &str) -> Option<RegionProcess> {
    let (zone, rest) = service.split_once('-')?;
    let (noun, number) = rest.split_once('-')?;
    let address = |network: FaultNetwork| {
        let networks = container.pointer("/NetworkSettings/Networks")?;
        address_in(networks, &network_name(project, network))
    };
    let role = match noun {
        "node" => ProcessRole::Node(number.parse().ok()?),
        "member" => {
            // A container that is down has no address, and is not called.
            let endpoint = address(FaultNetwork::Primary).map_or_else(String::new, |address| {
                Address::url(format!("{address}:{MEMBER_PORT}"))
            });
            ProcessRole::Member { id: number.parse().ok()?, endpoint }
        }
        _ => return None,
    };
    let networks = [FaultNetwork::Primary, FaultNetwork::Replication].into_iter();
    let links = networks.filter_map(|network| Some((network, address(network)?))).collect();
    Some(RegionProcess { name: service.to_owned(), zone: zone.to_owned(), role, links })
}

fn network_name(project: &str, network: FaultNetwork) -> String {
    format!("{project}_{}", network.name())
}

/// The configured address if there is one, since a stopped container has no other.
fn address_in(networks: &Value, name: &str) -> Option<IpAddr> {
    let network = networks.get(name)?;
    let places = ["/IPAMConfig/IPv4Address", "/IPAddress"].into_iter();
    let texts = places.filter_map(|place| network.pointer(place)?.as_str());
    texts.filter_map(|text| text.parse().ok()).next()
}

impl ComposeBackend {
    fn id(&self, process: &str) -> anyhow::Result<&str> {
        let id = self.containers.get(process);
        id.map(String::as_str).with_context(|| format!("there is no container for {process}"))
    }

    fn ask_docker(&self, words: &[&str]) -> anyhow::Result<String> {
        let program = self.docker.iter().map(String::as_str);
        let line: Vec<&str> = program.chain(words.iter().copied()).collect();
        command::run(&line, "")
    }

    fn docker(&self, words: &[&str]) -> anyhow::Result<()> {
        self.ask_docker(words).map(drop)
    }

    /// Starts a container once it has exited. If the run was killed during `docker stop`, the stop continues: an
    /// earlier start would do nothing, and the container would stay down.
    fn start_ended(&self, process: &str) -> anyhow::Result<()> {
        let id = self.id(process)?;
        let program = self.docker.iter().map(String::as_str);
        let limited = ["timeout", ENDS_WITHIN].into_iter().chain(program);
        let wait: Vec<&str> = limited.chain(["wait", id]).collect();
        if command::run(&wait, "").is_err() && has(&self.inspect(process)?, "Running") {
            // No stop is in progress.
            return Ok(());
        }
        self.start_anew(process, &["start"])
    }

    /// Starts or restarts a container with this Docker command, after which Docker forgets its crashes.
    fn start_anew(&self, process: &str, command: &[&str]) -> anyhow::Result<()> {
        let before = self.recent_crashes(process)?;
        self.docker(&[command, &[self.id(process)?]].concat())?;
        if before > 0 {
            let forgotten = before.saturating_sub(self.recent_crashes(process)?);
            let mut earlier = self.earlier_crashes.lock().unwrap_or_else(PoisonError::into_inner);
            *earlier.entry(process.to_owned()).or_default() += forgotten;
        }
        Ok(())
    }

    /// Crashes since a command last started the container. The restart policy counts them, except during a stop.
    fn recent_crashes(&self, process: &str) -> anyhow::Result<u64> {
        let shown = self.inspect(process)?;
        let restarts = shown.get("RestartCount").and_then(Value::as_u64);
        let restarts = restarts.context("`docker inspect` shows no restart count")?;
        let code = shown.pointer("/State/ExitCode").and_then(Value::as_u64);
        let has_crashed = code.is_some_and(|code| CRASH_EXIT_CODES.contains(&code));
        Ok(restarts + u64::from(has_crashed && !has(&shown, "Running")))
    }

    /// State and networks of a container.
    fn inspect(&self, process: &str) -> anyhow::Result<Value> {
        let shown = self.ask_docker(&["inspect", self.id(process)?])?;
        let mut all: Vec<Value> = serde_json::from_str(&shown).context("read `docker inspect`")?;
        all.pop().context("`docker inspect` returned nothing")
    }

    fn is_on(&self, process: &str, network: FaultNetwork) -> anyhow::Result<bool> {
        let shown = self.inspect(process)?;
        let networks = shown.pointer("/NetworkSettings/Networks");
        let network = network_name(&self.project, network);
        Ok(networks.is_some_and(|networks| networks.get(network).is_some()))
    }
}

fn has(container: &Value, state: &str) -> bool {
    container.pointer("/State").and_then(|all| all.get(state)?.as_bool()).unwrap_or(false)
}

impl Backend for ComposeBackend {
    fn identity(&self) -> &str {
        &self.project
    }

    fn runs(&self, process: &str) -> anyhow::Result<bool> {
        let shown = self.inspect(process)?;
        Ok(has(&shown, "Running") && !has(&shown, "Paused") && !has(&shown, "Restarting"))
    }

    fn crashes(&self, process: &str) -> anyhow::Result<u64> {
        let count = self.recent_crashes(process)?;
        let earlier = self.earlier_crashes.lock().unwrap_or_else(PoisonError::into_inner);
        Ok(count + earlier.get(process).copied().unwrap_or(0))
    }

    fn complete(&self, injury: ProcessFault) -> anyhow::Result<ProcessFault> {
        if let Fault::Cpu { .. } = injury.fault {
            let shown = self.inspect(&injury.process)?;
            let is_set = |key| shown.pointer(key).and_then(Value::as_i64) > Some(0);
            if is_set("/HostConfig/CpuQuota") || is_set("/HostConfig/NanoCpus") {
                bail!("its container has a CPU limit, which healing would clear");
            }
        }
        let Fault::Limit { resource, .. } = injury.fault else { return Ok(injury) };
        let before = limits::soft(self.pid(&injury.process)?, resource)?;
        Ok(ProcessFault { fault: Fault::Limit { resource, before }, ..injury })
    }

    fn inject(&self, injury: &ProcessFault) -> anyhow::Result<()> {
        let id = self.id(&injury.process)?;
        match injury.fault {
            Fault::Kill => self.docker(&["kill", id]),
            Fault::Stop => self.docker(&["stop", id]),
            Fault::Pause => self.docker(&["pause", id]),
            Fault::Cut { network, way: Direction::Both, .. } => {
                self.docker(&["network", "disconnect", &network_name(&self.project, network), id])
            }
            Fault::Cut { network, .. }
            | Fault::Loss { network, .. }
            | Fault::Rate { network, .. }
            | Fault::Delay { network, .. } => self.begin_port_fault(injury, network),
            Fault::Limit { resource, .. } => limits::tighten(self.pid(&injury.process)?, resource),
            Fault::Disk(fault) => self.begin_disk_fault(&injury.process, fault),
            Fault::Clock(jump) => self.clock(&injury.process)?.set(jump),
            Fault::Drift(_) | Fault::OtherRelease => {
                self.start(injury)?.begin()?;
                self.start_anew(&injury.process, &["restart"])
            }
            Fault::Cpu { percent, .. } => {
                self.docker(&["update", &format!("--cpu-quota={}", cpu::quota_micros(percent)), id])
            }
            Fault::Cores(half) => cpu::confine(self.pid(&injury.process)?, Some(half)),
            Fault::Operator(_) | Fault::Client { .. } => bail!(NOT_OF_A_PROCESS),
        }
    }

    fn pause_all(&self, pauses: &[ProcessFault]) -> anyhow::Result<()> {
        let ids = pauses.iter().map(|pause| self.id(&pause.process));
        self.docker(&[Ok("pause")].into_iter().chain(ids).collect::<anyhow::Result<Vec<_>>>()?)
    }

    fn flipped_blocks(&self) -> u64 {
        self.disks.flipped_blocks()
    }

    fn has_taken_effect(&self, injury: &ProcessFault) -> anyhow::Result<bool> {
        match injury.fault {
            Fault::Kill | Fault::Stop => Ok(!has(&self.inspect(&injury.process)?, "Running")),
            Fault::Pause => Ok(has(&self.inspect(&injury.process)?, "Paused")),
            Fault::Cut { network, way: Direction::Both, .. } => {
                self.is_on(&injury.process, network).map(|on| !on)
            }
            Fault::Cut { network, .. }
            | Fault::Loss { network, .. }
            | Fault::Rate { network, .. }
            | Fault::Delay { network, .. } => {
                self.port_of(injury, network)?.has_taken_effect(injury.fault, &self.delays)
            }
            Fault::Limit { resource, .. } => {
                limits::is_short_of(|| self.find_pid(&injury.process), resource)
            }
            Fault::Disk(fault) => self.has_disk_fault(&injury.process, fault),
            Fault::Clock(jump) => clock::has_jumped(self.pid(&injury.process)?, jump),
            Fault::Drift(_) | Fault::OtherRelease => {
                let start = self.start(injury)?;
                Ok(self.find_pid(&injury.process)?.is_some_and(|pid| start.is_that_of(pid)))
            }
            Fault::Cpu { .. } => cpu::is_throttled(self.pid(&injury.process)?),
            Fault::Cores(half) => cpu::is_confined(self.pid(&injury.process)?, half),
            Fault::Operator(_) | Fault::Client { .. } => bail!(NOT_OF_A_PROCESS),
        }
    }

    fn heal(&self, injury: &ProcessFault) -> anyhow::Result<()> {
        let id = self.id(&injury.process)?;
        match injury.fault {
            Fault::Kill | Fault::Stop => self.start_ended(&injury.process),
            Fault::Pause if has(&self.inspect(&injury.process)?, "Paused") => {
                self.docker(&["unpause", id])
            }
            Fault::Cut { network, address, way: Direction::Both }
                if !self.is_on(&injury.process, network)? =>
            {
                let (network, address) =
                    (network_name(&self.project, network), address.to_string());
                let alias = injury.process.as_str();
                let what = ["network", "connect", "--ip", &address, "--alias", alias];
                self.docker(&[&what[..], &[network.as_str(), id]].concat())
            }
            Fault::Pause | Fault::Cut { way: Direction::Both, .. } => Ok(()),
            Fault::Disk(fault) => self.heal_disk(&injury.process, fault),
            // The container may have been recreated without a clock.
            Fault::Clock(_) => {
                let clock = self.find_clock(&injury.process)?;
                clock.map_or(Ok(()), |clock| clock.set(ClockJump::default()))
            }
            Fault::Drift(_) | Fault::OtherRelease => {
                // The container may have been recreated without the capability.
                let Some(start) = self.find_start(injury)? else { return Ok(()) };
                let is_due = start.end(|| self.find_pid(&injury.process))?;
                if is_due { self.start_anew(&injury.process, &["restart"]) } else { Ok(()) }
            }
            Fault::Cut { network, .. }
            | Fault::Loss { network, .. }
            | Fault::Rate { network, .. }
            | Fault::Delay { network, .. } => self.heal_port(injury, network),
            Fault::Limit { resource, before } => {
                limits::restore(|| self.find_pid(&injury.process), resource, before)
            }
            Fault::Cpu { .. } => self.docker(&["update", "--cpu-quota=-1", id]),
            Fault::Cores(_) => {
                self.find_pid(&injury.process)?.map_or(Ok(()), |pid| cpu::confine(pid, None))
            }
            Fault::Operator(_) | Fault::Client { .. } => bail!(NOT_OF_A_PROCESS),
        }
    }

    fn check(&self, process: &str, equipment: Capabilities) -> anyhow::Result<()> {
        match equipment {
            Capabilities::Access | Capabilities::CpuQuota => {}
            Capabilities::Mounts => ashlar_client::mount::possible()?,
            Capabilities::Disks => self.check_disk(process)?,
            Capabilities::Clocks => drop(self.clock(process)?),
            Capabilities::Releases => drop(self.release(process)?),
        }
        self.check_access(process)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn container(service: &str, runs: bool, last: &str) -> Value {
        let labels = json!({
            "com.docker.compose.service": service, "com.docker.compose.project": "mine"
        });
        let address = |range: &str| format!("{range}.{last}");
        json!({
            "Id": format!("id of {service}"),
            "Config": {"Labels": labels},
            "State": {"Running": runs, "Paused": false},
            "NetworkSettings": {"Networks": {
                "mine_primary": {"IPAMConfig": {"IPv4Address": address("10.71")}, "IPAddress": ""},
                "mine_replication": {"IPAMConfig": null, "IPAddress": address("10.72")},
            }}
        })
    }

    #[test]
    fn containers_are_recognised_by_their_services() {
        let all = json!([
            container("client", true, "9.1"),
            container("b-node-3", false, "2.3"),
            container("a-member-2", true, "1.102"),
        ]);
        let region = region_of(&all, PathBuf::new()).unwrap().unwrap();
        let names: Vec<&str> = region.processes.iter().map(|p| p.name.as_str()).collect();
        assert_eq!(names, ["a-member-2", "b-node-3"]);
        assert_eq!(region.endpoints("a"), ["http://10.71.1.102:7100"]);
        assert_eq!(region.processes[1].role, ProcessRole::Node(3));
        let links = ["10.71.2.3", "10.72.2.3"].map(|text| text.parse::<IpAddr>().unwrap());
        let wanted = [(FaultNetwork::Primary, links[0]), (FaultNetwork::Replication, links[1])];
        assert_eq!(region.processes[1].links, wanted);
    }

    /// A project with one node, and a script that stands in for Docker.
    fn with_docker(script: &std::path::Path) -> ComposeBackend {
        ComposeBackend {
            project: "mine".to_owned(),
            containers: BTreeMap::from([("a-node-1".to_owned(), "id".to_owned())]),
            docker: vec!["sh".to_owned(), script.display().to_string()],
            ..ComposeBackend::default()
        }
    }

    #[test]
    fn a_container_that_is_being_stopped_is_started_after_its_end() {
        let folder = tempfile::tempdir().unwrap();
        let [program, calls] = ["docker.sh", "calls"].map(|name| folder.path().join(name));
        let compose = with_docker(&program);
        let stop = ProcessFault { process: "a-node-1".to_owned(), fault: Fault::Stop };
        // The second container keeps running: its stop timeout has passed.
        for (waited, wanted) in [(0, "wait inspect start "), (124, "wait inspect ")] {
            let script = format!(
                "printf '%s ' \"$1\" >>\"${{0%/*}}/calls\"\n\
                 [ \"$1\" != wait ] || exit {waited}\n\
                 echo '[{{\"State\": {{\"Running\": true}}, \"RestartCount\": 0}}]'\n"
            );
            std::fs::write(&program, script).unwrap();
            compose.heal(&stop).unwrap();
            assert_eq!(std::fs::read_to_string(&calls).unwrap(), wanted);
            std::fs::remove_file(&calls).unwrap();
        }
    }

    #[test]
    fn a_panic_during_a_stop_counts_as_a_crash_also_after_the_next_start() {
        let folder = tempfile::tempdir().unwrap();
        let program = folder.path().join("docker.sh");
        let compose = with_docker(&program);
        let crashes_after = |code: u8| {
            let script = format!(
                r#"case $1 in stop) echo 'false, "ExitCode": {code}' ;; start) echo true ;; *) false ;; esac >"$0.new" &&
                     mv "$0.new" "$0.state"
                   echo "[{{\"State\": {{\"Running\": $(cat "$0.state")}}, \"RestartCount\": 0}}]""#
            );
            std::fs::write(&program, script).unwrap();
            let stop = ProcessFault { process: "a-node-1".to_owned(), fault: Fault::Stop };
            compose.inject(&stop).and_then(|()| compose.heal(&stop)).unwrap();
            compose.crashes("a-node-1").unwrap()
        };
        assert_eq!([0, 134, 137, 101].map(crashes_after), [0, 1, 1, 2]);
    }

    #[test]
    fn other_containers_are_no_region() {
        let all = json!([container("client", true, "9.1"), container("database", true, "9.2")]);
        assert!(region_of(&all, PathBuf::new()).unwrap().is_none());
    }
}
