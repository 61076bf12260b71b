//! Founds the zone or joins it, with the steps of `ashlar cluster init` and `join`.

use std::net::IpAddr;
use std::time::Duration;

use ashlar_admin::connect::client_token;
use ashlar_admin::{Failure, FailureKind};
use ashlar_host_core::formation::{FirstStep, first_step};
use ashlar_install::HostOptions;
use ashlar_install::pod::{self, PodFiles, PodService};
use ashlar_proto::v1;
use serde::{Deserialize, Serialize};

use super::StoragePod;
use super::addresses::HostAddresses;
use super::registry::Registry;
use super::zone::{self, ZoneSurvey};
use crate::at;

const MEMBERSHIP_FILE: &str = "/etc/ashlar/joined.json";
const ZONE: &str = "a";
const MEMBERS_WANTED: usize = 3;
/// The timeout of each call of a join.
const CALL_WITHIN: Duration = Duration::from_secs(20);
const RETRY_AFTER: Duration = Duration::from_secs(5);
/// The zone's settings for the listeners of metrics and the console, with the ports that the chart names.
const HTTP_LISTENERS: [(&str, u16); 2] = [("member.http_listen", 7180), ("node.http_listen", 7080)];

/// The record that a host has finished its join. Later releases may add fields.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Membership {
    /// The id of its zone.
    pub(super) installation: String,
    /// The address that the host's certificates name.
    address: IpAddr,
}

impl Membership {
    pub(super) fn read() -> Result<Option<Self>, Failure> {
        match std::fs::read(MEMBERSHIP_FILE) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
            read => serde_json::from_slice(&read.map_err(at(MEMBERSHIP_FILE))?)
                .map_err(at(MEMBERSHIP_FILE)),
        }
    }

    fn write(&self) -> Result<(), Failure> {
        let text = serde_json::to_vec(self).map_err(at(MEMBERSHIP_FILE))?;
        ashlar_env::file::replace(MEMBERSHIP_FILE.as_ref(), &text).map_err(at(MEMBERSHIP_FILE))
    }
}

impl StoragePod {
    /// Begins or continues the first join of this host.
    pub(super) fn enrol(&mut self) -> Result<(), Failure> {
        let files = PodFiles::read()?;
        let mut registry = self.write_note(&files, "")?;
        if files.member.is_some() {
            // The addresses may have changed since the join was interrupted, and then the zone has no leader.
            let moved = self.tell_own_member(&registry.notes());
            self.log.note("tell the zone of the members' new addresses", moved);
        }
        let step = match registry.token() {
            _ if files.is_founder => FirstStep::Found,
            Some(_) if files.has_zone() => FirstStep::Join,
            token => {
                let labels = (&self.labelled_hosts()?, self.options.initial_nodes);
                first_step(&self.host, &registry.notes(), token.is_some(), labels)
            }
        };
        match step {
            FirstStep::Found => self.take_part(&mut registry, None),
            FirstStep::Join => {
                let token = registry.token().map(str::to_owned);
                self.take_part(&mut registry, token.as_deref())
            }
            waiting => Err(self.explain(&waiting)),
        }
    }

    fn explain(&self, step: &FirstStep) -> Failure {
        let waits =
            |why: String| Failure::new(FailureKind::Unavailable, "join the zone yet").because(why);
        let super::StorageOptions { release, node_selector, initial_nodes, .. } = &self.options;
        match step {
            FirstStep::AwaitToken(host) => waits(format!(
                "this host's folder is empty, and the zone that {host} has belonged to has no leader yet"
            ))
            .try_next(format!(
                "start that zone's hosts, and check the value cluster.dataDir. If all its data is gone for good, \
                 uninstall the release, delete the secrets {release}-zone and {release}-client, and install it again"
            )),
            FirstStep::AwaitMove(host) => waits(format!("this host has the last known address of {host}"))
                .try_next(format!("start {host}, or remove its label if this host replaces it")),
            FirstStep::AwaitLabels => {
                waits(format!("a new zone needs {initial_nodes} nodes with the label {node_selector}"))
                    .try_next("label more nodes, or lower the value cluster.initialNodes")
            }
            FirstStep::AwaitNotes(hosts) => waits(format!(
                "no storage pod has run on {} yet, whose folder may hold an existing zone",
                hosts.join(", ")
            ))
            .try_next("start that node, tolerate its taints in cluster.tolerations, or remove its label"),
            FirstStep::AwaitFounder(host) => waits(format!("{host} is founding it")),
            FirstStep::Found | FirstStep::Join => unreachable!("these steps do not wait"),
        }
    }

    /// Repeats the join if that gives the host a certificate that it lacks, or the zone a member.
    pub(super) fn join_again_if_needed(
        &self,
        membership: &Membership,
        zone: Option<&ZoneSurvey>,
        registry: &mut Registry,
    ) -> Result<(), Failure> {
        let files = PodFiles::read()?;
        let has_lapsed =
            [pod::commands_tls_folder(), PodService::Node.tls_folder()].map(zone::has_lapsed);
        // Such a host may be unable to ask the zone whether it was retired.
        let needs_certificate =
            has_lapsed.contains(&true) && files.node.is_some_and(|node| registry.is_staying(node));
        // A host that is being retired must not come back. And a join waits for the node, which would hold up the rounds.
        let stays = |zone: &&ZoneSurvey| {
            zone.node(files.node)
                .is_some_and(|node| node.drain.is_none() && node.state() == v1::NodeState::Up)
        };
        let is_needed = zone.filter(stays).is_some_and(|zone| {
            let has_moved = self.addresses.is_some_and(|now| now.primary != membership.address);
            has_moved || (files.member.is_none() && zone.members.len() < MEMBERS_WANTED)
        });
        match registry.token().map(str::to_owned).filter(|_| is_needed || needs_certificate) {
            Some(token) => self.take_part(registry, Some(&token)),
            None => Ok(()),
        }
    }

    /// Joins with the token, or founds the zone without one.
    fn take_part(&self, registry: &mut Registry, token: Option<&str>) -> Result<(), Failure> {
        let addresses = self.addresses.map_or_else(|| self.find_addresses(), Ok)?;
        registry.take_turn(&self.api, &self.host)?;
        self.obstacle.set_while_unready("the host is joining the zone");
        let outcome = self.install(addresses, token);
        // The next host must see that this one has a zone, even if its join has failed halfway.
        let installation =
            Membership::read()?.map(|joined| joined.installation).unwrap_or_default();
        *registry = self.write_note(&PodFiles::read()?, &installation)?;
        registry.end_turn(&self.api, &self.host)?;
        // A host whose join keeps failing must leave the turn to others.
        outcome.inspect_err(|failure| {
            self.obstacle.set_while_unready(&crate::one_line(failure));
            std::thread::sleep(RETRY_AFTER);
        })
    }

    fn install(&self, addresses: HostAddresses, token: Option<&str>) -> Result<(), Failure> {
        let options = HostOptions {
            stores: self.drives().to_vec(),
            address: Some(addresses.primary.to_string()),
            replication_address: Some(addresses.replication.to_string()),
            ..Default::default()
        };
        let joined = match token {
            Some(token) => ashlar_install::join(token, (None, None), &options, CALL_WITHIN)?,
            None => ashlar_install::init(ZONE.parse().unwrap_or_default(), &options, CALL_WITHIN)?,
        };
        self.follow_drives()?;
        let control = zone::client(&joined.members)?.with_timeout(CALL_WITHIN);
        // `kubectl port-forward` connects to loopback, and Prometheus to the host's address. Both need TLS.
        let any = if addresses.primary.is_ipv4() { "0.0.0.0" } else { "[::]" };
        for (key, port) in HTTP_LISTENERS.into_iter().filter(|_| token.is_none()) {
            let request = v1::SetConfigRequest {
                zone: joined.zone.clone(),
                key: key.to_owned(),
                value: Some(format!("{any}:{port}")),
                client_token: client_token(),
                ..Default::default()
            };
            control.ask(&format!("set {key}"), &request)?;
        }
        let request = v1::GetHealthRequest { with_status: true, ..Default::default() };
        let status = control.ask("get the zone's id", &request)?.status.unwrap_or_default();
        tracing::info!(node = joined.node, member = joined.member, "this host has joined the zone");
        Membership { installation: status.installation, address: addresses.primary }.write()
    }
}
