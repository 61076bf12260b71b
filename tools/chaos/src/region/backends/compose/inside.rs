//! Finds a container's process, network namespace and interfaces, as root on its host.

use std::net::IpAddr;
use std::sync::{MutexGuard, PoisonError};

use anyhow::{Context, ensure};
use nix::net::if_::if_indextoname;
use nix::unistd::{Pid, geteuid};
use serde_json::Value;

use super::{ComposeBackend, address_in, has, network_name};
use crate::region::backends::namespace;
use crate::region::backends::port::Port;
use crate::region::backends::veth::{Interface, VethPair};
use crate::region::faults::{FaultNetwork, ProcessFault};

impl ComposeBackend {
    pub(super) fn check_access(&self, process: &str) -> anyhow::Result<()> {
        ensure!(geteuid().is_root(), "accessing container namespaces requires root");
        let shown = self.inspect(process)?;
        let is_here = !has(&shown, "Running") || namespace::exists(namespace_of(&shown));
        ensure!(is_here, "the network namespace of {process} is not on this host");
        Ok(())
    }

    /// Host pid of the node or member: the first child of the container's `init`.
    pub(super) fn find_pid(&self, process: &str) -> anyhow::Result<Option<Pid>> {
        let init = || {
            let shown = self.inspect(process)?;
            let runs = has(&shown, "Running") && !has(&shown, "Restarting");
            anyhow::Ok(shown.pointer("/State/Pid").filter(|_| runs).map(Value::to_string))
        };
        let Some(parent) = init()? else { return Ok(None) };
        match self.ask_docker(&["top", self.id(process)?, "-o", "pid,ppid"]) {
            Ok(all) => Ok(child_in(&all, &parent)),
            Err(_ended) if init()?.as_ref() != Some(&parent) => Ok(None),
            Err(error) => Err(error),
        }
    }

    pub(super) fn pid(&self, process: &str) -> anyhow::Result<Pid> {
        self.find_pid(process)?.context("it is not running")
    }

    fn ports(&self) -> MutexGuard<'_, Vec<(ProcessFault, Port)>> {
        self.ports.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn begin_port_fault(
        &self,
        injury: &ProcessFault,
        network: FaultNetwork,
    ) -> anyhow::Result<()> {
        let port = self.port_of(injury, network)?;
        ensure!(!port.cable.far.name.is_empty(), "it is not on the {} network", network.name());
        self.ports().push((injury.clone(), port.clone()));
        port.inject(injury.fault, &self.delays)
    }

    pub(super) fn heal_port(
        &self,
        injury: &ProcessFault,
        network: FaultNetwork,
    ) -> anyhow::Result<()> {
        self.port_of(injury, network)?.heal(injury.fault, &self.delays)?;
        self.ports().retain(|(known, _)| known != injury);
        Ok(())
    }

    /// The port where the fault was injected, or else the container's current port on the network. If it has none, the
    /// interface names are empty; a rule for them may still exist on the host.
    pub(super) fn port_of(
        &self,
        injury: &ProcessFault,
        network: FaultNetwork,
    ) -> anyhow::Result<Port> {
        if let Some((_, port)) = self.ports().iter().find(|(known, _)| known == injury) {
            return Ok(port.clone());
        }
        let shown = self.inspect(&injury.process)?;
        let (inside, name) = (namespace_of(&shown), network_name(&self.project, network));
        let networks = shown.pointer("/NetworkSettings/Networks");
        let (own, far) = match networks.and_then(|all| address_in(all, &name)) {
            Some(address) if namespace::exists(inside) => {
                let all = namespace::run(inside, &["ip", "-j", "address"], "")?;
                let all = serde_json::from_str(&all).context("parse the output of `ip`")?;
                interface_in(&all, address).and_then(with_name_of_peer).unwrap_or_default()
            }
            _away => Default::default(),
        };
        let own = Interface { namespace: inside.to_owned(), name: own };
        let far = Interface { namespace: namespace::HOST.to_owned(), name: far };
        Ok(Port {
            network,
            cable: VethPair { own, far, name: format!("{name}_{}", injury.process) },
        })
    }
}

/// The path of a container's network namespace; empty if it has none.
fn namespace_of(container: &Value) -> &str {
    container.pointer("/NetworkSettings/SandboxKey").and_then(Value::as_str).unwrap_or_default()
}

/// The interface with an address in the output of `ip -j address`, and the index of its veth peer.
fn interface_in(all: &Value, address: IpAddr) -> Option<(String, u32)> {
    let is_it = |one: &Value| one.get("local").is_some_and(|local| *local == address.to_string());
    let has_it = |interface: &&Value| {
        interface
            .get("addr_info")
            .and_then(Value::as_array)
            .is_some_and(|all| all.iter().any(is_it))
    };
    let found = all.as_array()?.iter().find(has_it)?;
    let peer = found.get("link_index")?.as_u64()?.try_into().ok()?;
    Some((found.get("ifname")?.as_str()?.to_owned(), peer))
}

fn with_name_of_peer((own, peer): (String, u32)) -> Option<(String, String)> {
    Some((own, if_indextoname(peer).ok()?.into_string().ok()?))
}

/// The first child of a process, from lines of pids and parent pids.
fn child_in(all: &str, parent: &str) -> Option<Pid> {
    let child = |line: &str| {
        let (pid, of) = line.trim().split_once(char::is_whitespace)?;
        pid.parse().ok().filter(|pid| *pid > 0 && of.trim() == parent)
    };
    all.lines().find_map(child).map(Pid::from_raw)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn the_process_and_the_interfaces_are_read_from_what_the_tools_say() {
        let top = "PID    PPID\n400    380\n455    380\n412    400\n";
        assert_eq!((child_in(top, "400"), child_in(top, "0")), (Some(Pid::from_raw(412)), None));
        let all = json!([
            {"ifname": "lo", "addr_info": [{"local": "127.0.0.1"}]},
            {"ifname": "eth1", "link_index": 17, "addr_info": [{"local": "10.71.1.2"}]},
        ]);
        let find = |address: &str| interface_in(&all, address.parse().unwrap());
        assert_eq!((find("10.71.1.2"), find("10.71.1.20")), (Some(("eth1".to_owned(), 17)), None));
    }
}
