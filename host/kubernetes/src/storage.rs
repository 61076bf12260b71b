//! The process of a storage pod. It makes its host a part of the zone, and runs the host's member and node.
//!
//! The member and the node start from the host's files at once, and need nothing of Kubernetes. Everything else is done
//! in rounds, and each round compares what is there with what should be, so a pod may end at any moment.

mod addresses;
mod certificates;
mod drives;
mod enrolment;
mod events;
mod leader;
mod members;
mod readiness;
mod registry;
mod servers;
mod zone;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::{Duration, Instant};

pub use addresses::Subnet;
use ashlar_admin::{Failure, FailureKind};
use ashlar_install::pod::{self, PodFiles};
pub use readiness::{ReadinessOf, check_ready};
use serde_json::json;

use crate::api::{KubernetesApi, list_at, text_at, variable};
use crate::{ProblemLog, one_line, supervised};
use addresses::HostAddresses;
use enrolment::Membership;
use readiness::Obstacle;
use registry::Registry;
use servers::Servers;

/// The pause between two rounds, and the longer one while the host has nothing to change.
const BUSY_PAUSE: Duration = Duration::from_secs(1);
const IDLE_PAUSE: Duration = Duration::from_secs(5);
/// How often the zone hears of this host's name and drives, as from the package's timer.
const REPORT_EVERY: Duration = Duration::from_secs(120);
/// The chart's service and its monitor select the pods that have a member by this label.
const MEMBER_LABEL: &str = "ashlar.dev/member";

/// What the chart tells a storage pod. The help of `ashlar kubernetes storage` describes each field.
#[derive(Clone, Debug)]
#[allow(missing_docs, reason = "the command's help describes each")]
pub struct StorageOptions {
    pub release: String,
    pub node_selector: String,
    pub initial_nodes: usize,
    pub drives: Vec<PathBuf>,
    pub default_drive: PathBuf,
    pub capacity_bytes: Option<u64>,
    pub primary_network: Option<Subnet>,
    pub replication_network: Option<Subnet>,
}

/// The state that a pod keeps between its rounds. None of it has to outlast the pod.
#[derive(Debug)]
struct StoragePod {
    options: StorageOptions,
    api: KubernetesApi,
    /// The name of the Kubernetes node.
    host: String,
    pod: String,
    servers: Servers,
    obstacle: Obstacle,
    log: ProblemLog,
    addresses: Option<HostAddresses>,
    members: members::MemberTracker,
    leader: leader::LeaderWork,
    /// What the pod's label says, once this process has set it.
    is_labelled_member: Option<bool>,
    reported: Option<Instant>,
}

/// Runs the pod until the kubelet signals it.
///
/// # Errors
/// If this is no pod of the chart, or another storage pod runs on this host.
pub fn run(options: StorageOptions) -> Result<(), Failure> {
    let (servers, obstacle) = (Servers::new()?, Obstacle::new("the pod is starting"));
    let mut pod = StoragePod {
        options,
        api: KubernetesApi::of_pod()?,
        host: variable("ASHLAR_NODE_NAME")?,
        pod: variable("ASHLAR_POD_NAME")?,
        servers: servers.clone(),
        obstacle: obstacle.clone(),
        log: ProblemLog::default(),
        addresses: None,
        members: members::MemberTracker::default(),
        leader: leader::LeaderWork::default(),
        is_labelled_member: None,
        reported: None,
    };
    readiness::serve(obstacle, servers.clone())?;
    let starter = servers.clone();
    pod::start_servers_with(move |server| starter.start(server));
    // The node stops first, so that the member still takes part in the elections for its chunks.
    supervised::until_signalled(&[&servers.node, &servers.member], move || {
        loop {
            let is_settled = pod.round();
            std::thread::sleep(if is_settled { IDLE_PAUSE } else { BUSY_PAUSE });
        }
    })
}

impl StoragePod {
    /// Returns whether nothing is left to change.
    fn round(&mut self) -> bool {
        let outcome = self.set_up().and_then(|()| match Membership::read()? {
            Some(membership) => self.maintain(&membership),
            None => self.enrol().map(|()| false),
        });
        self.obstacle.set(outcome.as_ref().err().map(one_line));
        self.log.note("set up this host", outcome).unwrap_or(false)
    }

    /// Runs the servers that the host's files name, at the host's present addresses and with its present drives.
    fn set_up(&mut self) -> Result<(), Failure> {
        // Unlike an API server that does not answer, a network in which the host has no address must halt an upgrade.
        let wrong_network = match self.find_addresses() {
            Err(failure) if failure.kind() == FailureKind::Usage => Some(failure),
            found => {
                self.addresses =
                    self.log.note("find the host's addresses", found).or(self.addresses);
                None
            }
        };
        if let Some(HostAddresses { primary, replication }) = self.addresses {
            for server in pod::set_addresses(primary, replication)? {
                tracing::info!(?server, %primary, %replication, "the host's addresses have changed");
                self.servers.restart(server);
            }
        }
        // A mistake in the drives must not keep the member, or the other drives, from running.
        let drives = self.follow_drives();
        self.servers.start_configured()?;
        let copied = servers::copy_repository_credentials();
        self.log.note("copy the repository's credentials", copied);
        wrong_network.map_or(drives, Err)
    }

    /// One round of a host that has joined. It fails only for what an operator has to mend: a pod must stay ready while
    /// Kubernetes or another host does not answer.
    fn maintain(&mut self, membership: &Membership) -> Result<bool, Failure> {
        let files = PodFiles::read()?;
        let registry = self.write_note(&files, &membership.installation);
        let mut registry = self.log.note("write the host's note", registry);
        registry
            .as_ref()
            .map(|found| found.check_installation(&membership.installation))
            .transpose()?;
        let notes = registry.as_ref().map(|found| found.notes_of(&membership.installation));
        let zone = self.follow_members(&files, &notes.unwrap_or_default());
        let zone = self.log.note("follow the members", zone);
        let labelled = self.label_pod(files.member.is_some());
        self.log.note("label the pod", labelled);
        if let Some(registry) = &mut registry {
            let joined = self.join_again_if_needed(membership, zone.as_ref(), registry);
            self.log.note("join again", joined);
        }
        let Some(zone) = zone else { return Ok(false) };
        self.log.note("renew the host's certificate", certificates::renew_own(&zone));
        if self.reported.is_none_or(|at| at.elapsed() > REPORT_EVERY) {
            let reported = ashlar_install::refresh(zone::ANSWER_WITHIN);
            self.reported = self.log.note("report the host", reported).map(|()| Instant::now());
        }
        Ok(match registry.filter(|_| files.member == Some(zone.leader)) {
            Some(mut registry) => self.lead(membership, &zone, &mut registry),
            None => true,
        })
    }

    /// Reads the registry, and brings this host's note in it up to date.
    fn write_note(&self, files: &PodFiles, installation: &str) -> Result<Registry, Failure> {
        let address = self.addresses.map_or_else(|| self.find_addresses(), Ok)?.primary;
        Registry::with_note(
            &self.api,
            &self.options.release,
            &self.host,
            (address, files, installation),
        )
    }

    /// The names of the Kubernetes nodes that are labelled for storage, also of those that are down.
    fn labelled_hosts(&self) -> Result<BTreeSet<String>, Failure> {
        let path = format!("/api/v1/nodes?labelSelector={}", self.options.node_selector);
        let nodes = self.api.get(&path)?;
        Ok(list_at(&nodes, "/items")
            .map(|node| text_at(node, "/metadata/name").to_owned())
            .collect())
    }

    fn label_pod(&mut self, has_member: bool) -> Result<(), Failure> {
        if self.is_labelled_member != Some(has_member) {
            let labels =
                json!({ "metadata": { "labels": { MEMBER_LABEL: has_member.to_string() } } });
            self.api.patch(&self.api.path("api/v1", &format!("pods/{}", self.pod)), &labels)?;
            self.is_labelled_member = Some(has_member);
        }
        Ok(())
    }
}
