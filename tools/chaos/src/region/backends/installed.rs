//! An installed cluster. Its zones pass the orders on, and each process does the fault to itself.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use ashlar_admin::Failure;
use ashlar_admin::connect::{ZoneClient, client_token};
use ashlar_proto::rpc::Rpc;
use ashlar_proto::v1::{self, FaultKind};

use super::operator::on_own_thread;
use super::{Backend, BackendKind, Capabilities, ProcessRole, RegionProcess, RunningRegion};
use crate::region::faults::{Fault, FaultNetwork, ProcessFault};

/// An election fits.
const ANSWER_WITHIN: Duration = Duration::from_secs(10);
/// A fault ends by itself this much later than the drill would end it.
const SLACK: Duration = Duration::from_secs(5);

#[derive(Debug)]
struct InstalledBackend {
    identity: String,
    processes: Vec<RegionProcess>,
    fault_millis: u64,
}

fn fault_millis(longest: Duration) -> u64 {
    longest.saturating_add(SLACK).as_millis().try_into().unwrap_or(u64::MAX)
}

fn order(zone: &str, process: &str, kind: FaultKind, left_millis: u64) -> v1::InjectFaultRequest {
    let fault = Some(v1::DrillFault {
        process: process.into(),
        kind: kind.into(),
        left_millis,
        ..Default::default()
    });
    v1::InjectFaultRequest {
        zone: zone.into(),
        fault,
        client_token: client_token(),
        dry_run: false,
    }
}

/// The region of these members, for faults up to this length in one zone.
///
/// # Errors
/// If a zone does not answer, or that one does not allow such faults.
pub fn find(
    control: &ZoneClient,
    faults: Option<(&str, Duration)>,
    undo: PathBuf,
) -> Result<RunningRegion, Failure> {
    let (mut processes, mut identity) = (Vec::new(), None);
    let link = |network, address: &str| Some((network, address.parse::<SocketAddr>().ok()?.ip()));
    for v1::Zone { name: zone, .. } in control.zones()?.with_cells().zones {
        let request =
            v1::GetHealthRequest { zone: zone.clone(), with_status: true, ..Default::default() };
        let status = control
            .ask(&format!("find the processes of zone {zone}"), &request)?
            .status
            .unwrap_or_default();
        if let Some((_, longest)) = faults.filter(|(meant, _)| *meant == zone) {
            let trial = order(
                &zone,
                &format!("member-{}", status.leader),
                FaultKind::Pause,
                fault_millis(longest),
            );
            control.ask("order faults", &v1::InjectFaultRequest { dry_run: true, ..trial })?;
        }
        identity.get_or_insert(status.installation);
        let process = |name: String, role, links| RegionProcess {
            name: format!("{zone}-{name}"),
            zone: zone.clone(),
            role,
            links,
        };
        for v1::Member { id, address, .. } in status.members {
            let role = ProcessRole::Member { id, endpoint: format!("http://{address}") };
            processes.push(process(
                format!("member-{id}"),
                role,
                Vec::from_iter(link(FaultNetwork::Primary, &address)),
            ));
        }
        for node in status.nodes {
            let links = [
                link(FaultNetwork::Primary, &node.primary_address),
                link(FaultNetwork::Replication, &node.replication_address),
            ];
            processes.push(process(
                format!("node-{}", node.id),
                ProcessRole::Node(node.id),
                links.into_iter().flatten().collect(),
            ));
        }
    }
    let backend = InstalledBackend {
        identity: identity.unwrap_or_default(),
        processes: processes.clone(),
        fault_millis: fault_millis(faults.unwrap_or_default().1),
    };
    Ok(RunningRegion { kind: BackendKind::Installed, processes, backend: Arc::new(backend), undo })
}

impl InstalledBackend {
    /// Its zone, its name there, and the kind of the fault.
    fn target<'a>(
        &'a self,
        injury: &'a ProcessFault,
    ) -> anyhow::Result<(&'a str, &'a str, FaultKind)> {
        let found = self.processes.iter().find(|one| one.name == injury.process);
        let zone = &found.with_context(|| format!("there is no process {}", injury.process))?.zone;
        let kind = match injury.fault {
            Fault::Kill | Fault::Stop => FaultKind::Restart,
            Fault::Pause => FaultKind::Pause,
            Fault::Cut { network: FaultNetwork::Primary, .. } => FaultKind::CutPrimary,
            Fault::Cut { .. } => FaultKind::CutReplication,
            _ => bail!("an installed cluster has only pauses, restarts and cuts"),
        };
        Ok((zone, injury.process.get(zone.len() + 1..).unwrap_or_default(), kind))
    }

    /// Asks the zone's members, the one with the fault last.
    fn call<R: Rpc>(&self, injury: &ProcessFault, request: &R) -> anyhow::Result<R::Reply> {
        let zone = self.target(injury)?.0;
        let mut own: Vec<_> = self.processes.iter().filter(|one| one.zone == zone).collect();
        own.sort_by_key(|one| one.name == injury.process);
        let endpoint = |one: &RegionProcess| match &one.role {
            ProcessRole::Member { endpoint, .. } => Some(endpoint.clone()),
            _ => None,
        };
        let control = ZoneClient::of(own.into_iter().filter_map(endpoint).collect());
        on_own_thread(async {
            control
                .call("reach the zone", ANSWER_WITHIN, request)
                .await
                .map_err(|failure| anyhow!("{failure}"))
        })
    }

    fn set(&self, injury: &ProcessFault, left_millis: u64) -> anyhow::Result<()> {
        let (zone, process, kind) = self.target(injury)?;
        self.call(injury, &order(zone, process, kind, left_millis)).map(drop)
    }
}

impl Backend for InstalledBackend {
    fn identity(&self) -> &str {
        &self.identity
    }

    /// Only the zone knows more, and a drill watches that itself.
    fn runs(&self, process: &str) -> anyhow::Result<bool> {
        Ok(self.processes.iter().any(|one| one.name == process))
    }

    fn crashes(&self, _: &str) -> anyhow::Result<u64> {
        bail!("only the hosts know of crashes")
    }

    fn inject(&self, injury: &ProcessFault) -> anyhow::Result<()> {
        self.set(injury, self.fault_millis)
    }

    fn has_taken_effect(&self, injury: &ProcessFault) -> anyhow::Result<bool> {
        let (zone, process, kind) = self.target(injury)?;
        let health = self
            .call(injury, &v1::GetHealthRequest { zone: zone.into(), ..Default::default() })?
            .health;
        Ok(health
            .unwrap_or_default()
            .faults
            .iter()
            .any(|one| one.claimed && one.process == process && one.kind() == kind))
    }

    fn heal(&self, injury: &ProcessFault) -> anyhow::Result<()> {
        self.set(injury, 0)
    }

    fn check(&self, _: &str, equipment: Capabilities) -> anyhow::Result<()> {
        bail!("an installed cluster gives no {equipment}")
    }
}
