//! Finds what belongs to a host.
//!
//! The holder of a token chooses the names and addresses in its certificate. So a certificate never leads to a node or
//! member: only the operator's word, the resolver and the report of the host itself do.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use ashlar_tls::{CertificateName, Role, Subject};
use ashlar_types::regional::STANDBY_PREFIX;

use super::names::{HostAliases, NamedHost, aliases, host_of};
use super::{CHECK_EVERY, RetiredHost, RetiredServer, refusal};
use crate::{Admin, Failure, FailureKind, v1};

/// A client calls every 5 s.
const CLIENT_SILENT_MILLIS: u64 = 15_000;
/// A client that has just attached makes its first call within this time.
const FIRST_CALL_WITHIN: Duration = Duration::from_secs(8);
/// With fewer, a zone survives the loss of none.
const MEMBERS_WANTED: usize = 3;
/// Every certificate of a host has these.
const OF_EVERY_HOST: [&str; 2] = ["localhost", "127.0.0.1"];

/// `cluster join` names the certificate of a host's commands after the host.
fn host_named_by(certificate: &str) -> Option<&str> {
    let name = CertificateName::decode(certificate);
    name.holder().filter(|_| matches!(name.role(), Some(Role::Admin | Role::Client)))
}

/// Whether the certificate has the name of this host, of which `cluster join` replaces some characters.
fn is_named_after(certificate: &str, host: &str) -> bool {
    let plain =
        |name: &str| name.replace(|one: char| !one.is_ascii_alphanumeric() && one != '.', "-");
    host_named_by(certificate).is_some_and(|name| plain(name) == plain(host))
}

/// The region, divided into the host and the rest.
#[derive(Default)]
struct HostSurvey {
    plan: RetiredHost,
    aliases: HostAliases,
    /// A host with a node or member has reported the name that the operator gave.
    is_reported: bool,
    /// The hosts are storage pods, which get new certificates whenever their addresses change.
    has_pods: bool,
    /// Those of hosts with the nodes and members that stay.
    others: HostAliases,
    /// The certificates of these nodes and members.
    staying: BTreeSet<String>,
    leaving: BTreeSet<String>,
}

impl HostSurvey {
    /// Returns whether the node or member is on the host.
    fn add_server(&mut self, subject: &Subject, at: HostAliases) -> bool {
        let is_here = !at.is_disjoint(&self.aliases);
        if is_here {
            self.leaving.insert(subject.to_string());
            self.aliases.extend(at);
        } else {
            self.staying.insert(subject.to_string());
            self.others.extend(at);
        }
        is_here
    }

    fn add_certificates(
        &mut self,
        mut holders: Vec<v1::CertificateHolder>,
        own: &str,
    ) -> Result<(), Failure> {
        // Such a certificate names a former address, which may be another host's by now. Elsewhere it may be a namesake's.
        holders.retain(|one| !(self.has_pods && one.state() == v1::CertificateState::Superseded));
        let (host, mut namesakes) = (&self.plan.host.clone(), BTreeSet::new());
        let unclear =
            |why| refusal(FailureKind::Conflict, host, why).try_next("give the host's address");
        for v1::CertificateHolder { name, mut hosts, .. } in holders.iter().cloned() {
            hosts.retain(|one| !OF_EVERY_HOST.contains(&one.as_str()));
            if hosts.iter().any(|one| self.aliases.contains(&one.to_ascii_lowercase())) {
                // A node that has moved keeps its certificate.
                self.leaving.extend((!self.staying.contains(&name)).then_some(name));
            } else if is_named_after(&name, host) {
                if let Some(other) = hosts.iter().find(|one| self.others.contains(*one)) {
                    return Err(unclear(format!(
                        "{name} is for {other}, which has a node or member, but {host} does not resolve to that"
                    )));
                }
                namesakes.extend(hosts.into_iter().next());
                self.leaving.insert(name);
            }
        }
        if namesakes.len() + usize::from(self.is_reported) > 1 {
            return Err(unclear(format!("several hosts have that name: {namesakes:?}")));
        }
        self.check_shared_names(&holders, namesakes.is_empty())?;
        if self.leaving.contains(own) {
            return Err(refusal(
                FailureKind::Conflict,
                host,
                format!("this command would revoke its own certificate, {own}"),
            )
            .try_next("run it on another host with a member, or with another admin's --tls-dir"));
        }
        if self.leaving.iter().all(|name| host_named_by(name).is_none()) {
            self.plan.next.push(
                "no certificate of its commands is listed; if it has one, run `ashlar cert revoke admin/HOSTNAME` \
                 or `client/HOSTNAME`".to_owned(),
            );
        }
        if self.leaving.iter().any(|name| CertificateName::decode(name).is(Role::Member)) {
            self.plan
                .next
                .push("its disk has the key of the authority: run `ashlar cert rotate`".to_owned());
            self.plan.next.push(
                "`ashlar audit` loses the calls that its member has taken: to keep them, copy the folder `audit` in \
                 /var/lib/ashlar/member before you wipe the host".to_owned(),
            );
        }
        self.plan.certificates = self.leaving.iter().cloned().collect();
        Ok(())
    }

    /// A revocation covers all certificates of a name, and earlier releases gave hosts of one host name the same.
    fn check_shared_names(
        &mut self,
        holders: &[v1::CertificateHolder],
        is_by_address: bool,
    ) -> Result<(), Failure> {
        let mut addresses = BTreeSet::new();
        for one in holders
            .iter()
            .filter(|it| self.leaving.contains(&it.name) && host_named_by(&it.name).is_some())
        {
            let is_other =
                |at: &&String| !OF_EVERY_HOST.contains(&at.as_str()) && !self.aliases.contains(*at);
            let has_newer = |at: &&String| {
                let is_newer = |new: &v1::CertificateHolder| {
                    new.since_unix_millis > one.since_unix_millis
                        && !self.leaving.contains(&new.name)
                };
                holders.iter().any(|new| {
                    new.hosts.contains(at) && host_named_by(&new.name).is_some() && is_newer(new)
                })
            };
            let others =
                one.hosts.iter().filter(is_other).filter(|at| is_by_address && !has_newer(at));
            addresses.extend(others.map(|at| (at.clone(), one.name.clone())));
        }
        for (at, name) in addresses {
            let again = format!(
                "on {at}, run `ashlar cluster join TOKEN`, which gives it a certificate with a name of its own"
            );
            if self.others.contains(&at) {
                let why = format!(
                    "{at}, which stays, has a certificate named {name} too, and would lose it"
                );
                return Err(refusal(FailureKind::Conflict, &self.plan.host, why)
                    .try_next(format!("{again}; then repeat this command")));
            }
            self.plan.next.push(format!("the certificate {name} of {at} is revoked too. If that host is in use, then {again}"));
        }
        Ok(())
    }

    /// Whether this is a revoked certificate of the host.
    fn had(&self, holder: &v1::CertificateHolder) -> bool {
        let mut hosts = holder.hosts.iter().filter(|one| !OF_EVERY_HOST.contains(&one.as_str()));
        holder.state() == v1::CertificateState::Revoked
            && (is_named_after(&holder.name, &self.plan.host)
                || hosts.any(|one| self.aliases.contains(one)))
    }

    /// A revoked client would lose the writes that it has not flushed.
    fn check_attachments(&mut self, volumes: Vec<v1::Volume>) -> Result<(), Failure> {
        for v1::Volume { id, name, attachment, .. } in volumes {
            let Some(attachment) = attachment else { continue };
            let client = attachment.client_name.trim_start_matches(STANDBY_PREFIX);
            let client = client.split(' ').next().unwrap_or_default();
            // A host's name can change. Another host can have the same, and then its address ends its certificate's name.
            let is_of_namesake = host_named_by(&attachment.certificate)
                .is_some_and(|name| name.starts_with(&format!("{client}-")));
            let is_there = self.leaving.contains(&attachment.certificate)
                || (!is_of_namesake
                    && self.leaving.iter().any(|name| is_named_after(name, client)));
            if !is_there {
                continue;
            }
            let volume = if name.is_empty() { &id } else { &name };
            if attachment.heard_millis_ago.unwrap_or(attachment.unheard_millis)
                < CLIENT_SILENT_MILLIS
            {
                return Err(refusal(
                    FailureKind::Conflict,
                    &self.plan.host,
                    format!("volume {volume} is attached there"),
                )
                .try_next(format!(
                    "unmount and detach it there, or run `ashlar detach {id} --force`"
                )));
            }
            self.plan
                .next
                .push(format!("release volume {volume} with `ashlar detach {id} --force`"));
        }
        Ok(())
    }
}

impl Admin {
    pub(super) async fn nodes_of(&self, zone: &str) -> Result<Vec<v1::Node>, Failure> {
        let request = v1::ListNodesRequest { zone: zone.to_owned(), ..Default::default() };
        Ok(self.control.request(&format!("list the nodes of zone {zone}"), &request).await?.nodes)
    }

    pub(super) async fn members_of(&self, zone: &str) -> Result<Vec<v1::Member>, Failure> {
        let request = v1::ListMembersRequest { zone: zone.to_owned(), ..Default::default() };
        Ok(self
            .control
            .request(&format!("list the members of zone {zone}"), &request)
            .await?
            .members)
    }

    pub(super) async fn plan_retirement(
        &self,
        host: &str,
        NamedHost { aliases, is_reported }: &NamedHost,
        zones: &[String],
    ) -> Result<RetiredHost, Failure> {
        let mut survey = HostSurvey {
            aliases: aliases.clone(),
            is_reported: *is_reported,
            ..Default::default()
        };
        let mut was_revoked = false;
        survey.plan.host = host.to_owned();
        for zone in zones {
            self.survey_servers(zone, &mut survey).await?;
        }
        if let Some(own) = self.control.own_name() {
            let (mut holders, mut volumes) = (Vec::new(), Vec::new());
            for zone in zones.iter().cloned() {
                let request = v1::GetTrustRequest { zone: zone.clone(), ..Default::default() };
                let trust = self.control.request("list certificates", &request).await?;
                // A name whose certificate is revoked may belong to another host by now.
                let is_held = |one: &v1::CertificateHolder| {
                    !matches!(
                        one.state(),
                        v1::CertificateState::Revoked | v1::CertificateState::Temporary
                    )
                };
                let all = trust.issued.into_iter().chain(trust.holders);
                let (held, ended): (Vec<_>, Vec<_>) = all.partition(is_held);
                holders.extend(held);
                was_revoked |= ended.iter().any(|one| survey.had(one));
                volumes.extend(self.attached_volumes(zone).await?);
            }
            survey.add_certificates(holders, &own)?;
            // The list of a first cell has its whole zone.
            volumes.sort_by(|one, other| one.id.cmp(&other.id));
            volumes.dedup_by(|one, other| one.id == other.id);
            survey.check_attachments(volumes)?;
        }
        if survey.leaving.is_empty() && was_revoked {
            return Ok(RetiredHost {
                host: host.to_owned(),
                unchanged: true,
                ..Default::default()
            });
        }
        if survey.leaving.is_empty() {
            return Err(refusal(
                FailureKind::NotFound,
                host,
                "no node, member or certificate has that host name or primary address; it may be retired already, or be a client that was renamed",
            )
            .try_next("`ashlar host list` and `ashlar cert list` show the hosts"));
        }
        if !(survey.plan.nodes.is_empty() && survey.plan.members.is_empty()) {
            let stop = match survey.has_pods {
                true => format!(
                    "remove the storage label of {host}, whose pod keeps calling the zone; then delete the folders etc, \
                     state and drive in its cluster.dataDir, and the folder store on its drives"
                ),
                false => format!(
                    "on {host}, remove the package ashlar, whose services keep calling the zone; then wipe its disks"
                ),
            };
            survey.plan.next.push(stop);
        }
        Ok(survey.plan)
    }

    /// Waits for the first call of clients that have just attached, because only that shows their certificates.
    async fn attached_volumes(&self, zone: String) -> Result<Vec<v1::Volume>, Failure> {
        let began = Instant::now();
        let is_awaited = |one: &v1::Attachment| {
            one.heard_millis_ago.is_none()
                && u128::from(one.unheard_millis) < FIRST_CALL_WITHIN.as_millis()
        };
        loop {
            let (zone, filter) = (zone.clone(), "attached=true".to_owned());
            let all = self
                .volumes(v1::ListVolumesRequest { zone, filter, ..Default::default() })
                .await?
                .volumes;
            if began.elapsed() > FIRST_CALL_WITHIN
                || !all.iter().flat_map(|it| &it.attachment).any(is_awaited)
            {
                return Ok(all);
            }
            tokio::time::sleep(CHECK_EVERY).await;
        }
    }

    async fn survey_servers(&self, zone: &str, survey: &mut HostSurvey) -> Result<(), Failure> {
        let members = self.members_of(zone).await?;
        let mut left = members.len();
        for member in &members {
            let at = aliases(host_of(&member.address)).await;
            if survey.add_server(&Subject::member(zone, member.id), at) {
                survey
                    .plan
                    .members
                    .push(RetiredServer { zone: zone.to_owned(), number: member.id });
                left -= 1;
            }
        }
        // In Kubernetes, a storage pod without a member adds one by itself.
        if left < members.len().min(MEMBERS_WANTED) && ashlar_env::task::storage_pod().is_none() {
            survey.plan.next.push(format!(
                "zone {zone} needs another member: make a new token with `ashlar cluster token`, and run \
                 `ashlar cluster join TOKEN` on a host with a node and no member, or add --witness on a host without drives"
            ));
        }
        for node in self.nodes_of(zone).await? {
            survey.has_pods |= node.in_pod;
            let at = [host_of(&node.primary_address).to_owned()].into();
            if survey.add_server(&Subject::node(zone, node.id), at) {
                survey.plan.nodes.push(RetiredServer { zone: zone.to_owned(), number: node.id });
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What is revoked with this host, in a zone with nodes at 10.0.0.1 and 10.0.0.2.
    fn revoked(host: &str, holders: &[(&str, &str)]) -> Option<String> {
        let mut survey = HostSurvey { aliases: [host.to_owned()].into(), ..Default::default() };
        survey.plan.host = host.to_owned();
        for number in [1, 2] {
            survey.add_server(&Subject::node("a", number), [format!("10.0.0.{number}")].into());
        }
        let holders = holders.iter().map(|(name, at)| v1::CertificateHolder {
            name: (*name).to_owned(),
            hosts: vec![(*at).to_owned(), "localhost".to_owned()],
            ..Default::default()
        });
        survey.add_certificates(holders.collect(), "admin/me").ok()?;
        Some(survey.plan.certificates.join(" "))
    }

    #[test]
    fn only_the_certificates_of_that_host_are_revoked() {
        let holders = [
            ("admin/one", "10.0.0.1"),
            ("node/a/2", "10.0.0.1"),
            ("client/shop/web", "10.0.0.7"),
            ("client/blog/web", "10.0.0.8"),
            ("client/shop/db", "10.0.0.9"),
            ("operator/db", "10.0.0.10"),
        ];
        assert_eq!(revoked("10.0.0.1", &holders).unwrap(), "admin/one node/a/1");
        assert_eq!(revoked("db", &holders).unwrap(), "client/shop/db");
        assert_eq!(revoked("localhost", &holders).unwrap(), "");
        assert_eq!(revoked("web", &holders), None, "two hosts");
        assert_eq!(revoked("one", &holders), None, "only a certificate says that it has a node");
        let twins = [("admin/twin", "10.0.0.1"), ("admin/twin", "10.0.0.2")];
        assert_eq!(
            revoked("10.0.0.1", &twins),
            None,
            "a host that stays would lose its certificate"
        );
    }
}
