//! The steps that make this host a member, a node or a client of a zone.

use std::time::{Duration, Instant};

use ashlar_admin::connect::{ZoneClient, client_token};
use ashlar_admin::{Failure, FailureKind};
use ashlar_proto::reason::ErrorReason;
use ashlar_proto::v1;
use ashlar_tls::Subject;
use ashlar_types::ZoneId;
use ashlar_types::regional::{CELL, zone_of_rack};

use super::certificates::Enrolment;
use super::files::{self, HostFiles, HostService};
use super::nodes::{InstalledNode, nodes_of};
use super::{
    CHECK_EVERY, HostOptions, JoinedView, MEMBER_PORT, addresses, drives, refusal, stores, witness,
};

/// Hosts with disks also run a member until the zone has this many.
const MEMBERS_WANTED: usize = 3;
/// A node allocates its journals before it registers.
const STARTED_WITHIN: Duration = Duration::from_secs(120);

const START_OVER: &str = "To start over without its data, stop the services, and delete /etc/ashlar, /var/lib/ashlar and each disk's `store`; then install the package again";

pub(super) struct HostSetup<'a> {
    pub(super) enrolment: Enrolment,
    pub(super) host: &'a HostOptions,
    /// Its name or address on the primary network.
    pub(super) own: String,
}

/// Checks that this host can start the zone, or has begun to. Changes nothing.
pub(super) fn check_founder(
    zone: ZoneId,
    own: &str,
    host: &HostOptions,
    files: &HostFiles,
    has_tls: bool,
) -> Result<(), Failure> {
    match &files.member {
        Some(member) if member.zone != zone.to_string() || !member.join.is_empty() => Err(refusal(
            FailureKind::Conflict,
            format!("it already runs a member of zone {}", member.zone),
        )),
        Some(_) => {
            ashlar_admin::internal::warn(&format!(
                "zone {zone} exists on this host already, and is kept. {START_OVER}"
            ));
            Ok(())
        }
        None if stores::has_files(files::MEMBER_DATA.as_ref()) => Err(leftover_member()),
        None if !files.nodes.is_empty() || !host.has_disks() => Err(refusal(
            FailureKind::Usage,
            format!("the new zone {zone} needs --store or --drive, and a host without a node"),
        )),
        None if !host.drives.is_empty() => drives::check_first(zone, own, host, has_tls),
        None => files::node_text(
            &zone.to_string(),
            (1, own),
            (&[addresses::with_port(own, MEMBER_PORT)], &[]),
            (host, has_tls),
        )
        .map(drop),
    }
}

/// A new member would take it for its own state.
fn leftover_member() -> Failure {
    refusal(FailureKind::Conflict, format!("{} holds an earlier member", files::MEMBER_DATA))
        .try_next(
            "put its /etc/ashlar back; or move that folder away, if its zone no longer needs it",
        )
}

pub(super) fn members_of(control: &ZoneClient, zone: &str) -> Result<Vec<String>, Failure> {
    let list = control.ask(
        "list the members",
        &v1::ListMembersRequest { zone: zone.to_owned(), ..Default::default() },
    )?;
    Ok(list.members.into_iter().map(|member| member.address).collect())
}

impl HostSetup<'_> {
    pub(super) fn listen(&self) -> String {
        addresses::with_port(&self.own, MEMBER_PORT)
    }

    /// Starts a zone whose first member is here.
    pub(super) fn found(&self, zone: ZoneId) -> Result<JoinedView, Failure> {
        let known = HostFiles::read()?.member.map(|member| member.listen);
        let listen = known.clone().unwrap_or_else(|| self.listen());
        if known.is_none() {
            self.enrolment.provide_for_host(true, &listen)?;
            self.enrolment.provide(HostService::Member, Subject::member(zone, 1), &listen)?;
            files::write_member(
                &zone.to_string(),
                (1, &listen),
                &[],
                (self.host, self.enrolment.has_tls()),
            )?;
        }
        HostService::Member.start()?;
        let control = self.enrolment.control(&listen)?;
        await_that("its member leads", HostService::Member, || members_of(&control, "").is_ok())?;
        files::end_bootstrap()?;
        self.join(&listen)
    }

    /// Joins the zone of these members.
    pub(super) fn join(&self, members: &str) -> Result<JoinedView, Failure> {
        let (control, files, options) = (
            self.enrolment.control(members)?,
            HostFiles::read()?,
            (self.host, self.enrolment.has_tls()),
        );
        let members = || control.ask("list the members", &v1::ListMembersRequest::default());
        let (zone, others, listen) = (members()?.zone, members_of(&control, "")?, self.listen());
        let listed = || nodes_of(&control, &zone);
        let known = files.nodes.first().map(|_| listed()).transpose()?.unwrap_or_default();
        files.check_zone(&zone, &others, &known)?;
        self.host.witness.then(|| witness::check(&control, &files, &listen)).transpose()?;
        if files.nodes.is_empty() && !self.host.stores.is_empty() {
            let number = addresses::node_number(addresses::of_member(&listen)?.ip(), &listed()?)?;
            files::write_node(&files::node_text(
                &zone,
                (number, &self.own),
                (&others, &listed()?),
                options,
            )?)?;
        }
        let named = self.configure_drives(&control, &zone)?;
        let own = InstalledNode::read_all()?;
        let nodes: Vec<u32> = own.iter().map(InstalledNode::number).collect();
        let mut member = files.member.as_ref().map(|member| member.member);
        let place = self.host.rack.as_deref().and_then(zone_of_rack).filter(|_| zone == CELL);
        let is_beside =
            |other: &v1::Node| !nodes.contains(&other.id) && zone_of_rack(&other.rack) == place;
        // Two members of a cell in one zone would be lost together.
        if member.is_none()
            && (!nodes.is_empty() || self.host.witness)
            && !(place.is_some() && listed()?.iter().any(is_beside))
        {
            member = add_member(&control, &zone, &listen, self.host.witness)?;
            let others: Vec<_> = others.into_iter().filter(|other| *other != listen).collect();
            member
                .map(|id| files::write_member(&zone, (id, &listen), &others, options))
                .transpose()?;
        }
        self.enrolment.provide_for_host(member.is_some(), &listen)?;
        let witness = match member {
            Some(id) => self.start_member(&control, (&zone, id), !nodes.is_empty())?,
            None => false,
        };
        for node in &own {
            self.start(node.service, Subject::node(&zone, node.number()))?;
            // Two running nodes that get their first certificates at once may reconnect without TLS, and stay so.
            if own.len() > 1 && self.enrolment.has_tls() && node.settings.tls_dir.is_none() {
                node.await_certificate(&control)?;
            }
        }
        // A dead drive must not keep the others from getting new certificates.
        let awaited = own.iter().filter(|node| node.service == HostService::Node);
        awaited.chain(&named).try_for_each(|node| node.await_up(&control))?;
        let members = members_of(&control, "")?;
        files::write_endpoints(&members)?;
        files::write_known_members(&zone, &members)?;
        let part_of = control.zones()?.part_of;
        let whole = if part_of.is_empty() { &zone } else { &part_of };
        place.or((zone != CELL).then_some(whole.as_str())).map(files::write_zone).transpose()?;
        own.iter().try_for_each(|node| files::write_control(node.service, &members))?;
        HostService::Renewal.start()?;
        Ok(JoinedView {
            zone,
            part_of,
            member,
            witness,
            node: nodes.first().copied(),
            nodes,
            members,
            token: None,
            defaults: None,
            lacks_backups: false,
        })
    }

    /// Starts this host's member, and waits until it votes. Returns whether it is a witness.
    fn start_member(
        &self,
        control: &ZoneClient,
        (zone, id): (&str, u64),
        has_nodes: bool,
    ) -> Result<bool, Failure> {
        self.start(HostService::Member, Subject::member(zone, id))?;
        let votes = |one: &v1::Member| one.id == id && one.role() != v1::MemberRole::Learner;
        await_that("its member votes", HostService::Member, || {
            let list = control.ask("list the members", &v1::ListMembersRequest::default());
            list.is_ok_and(|list| list.members.iter().any(votes))
        })?;
        self.mark_witness(control, (zone, id), has_nodes)
    }

    fn start(&self, service: HostService, subject: Subject) -> Result<(), Failure> {
        self.enrolment.provide(service, subject, &self.listen())?;
        // If it was installed without TLS, it must not start without its certificate any more.
        self.enrolment
            .has_tls()
            .then(|| files::add_key(service, files::tls_key(service)))
            .transpose()?;
        service.start()
    }

    /// Adds what other hosts join with.
    pub(super) fn invite(&self, joined: JoinedView) -> Result<JoinedView, Failure> {
        let mut token = Ok(format!("{} --no-tls", self.own));
        if self.enrolment.has_tls() {
            // A running member takes up its first certificate within a second.
            let control = self.enrolment.control(&self.listen())?;
            await_that("its member has a certificate", HostService::Member, || {
                let made = control.ask("make a token", &v1::CreateTokenRequest::default());
                token = made.map(|made| made.token);
                let reason =
                    token.as_ref().err().and_then(Failure::reason).and_then(ErrorReason::from_text);
                !matches!(reason, Some(ErrorReason::IncorrectState | ErrorReason::Unauthenticated))
            })?;
        }
        Ok(JoinedView { token: Some(token?), ..joined })
    }

    /// Tells this zone and each other where the other's members are.
    pub(super) fn introduce(
        &self,
        joined: &JoinedView,
        region: &ZoneClient,
        zones: &[String],
    ) -> Result<(), Failure> {
        let register =
            |control: &ZoneClient, zone: &String, other: &String, members: Vec<String>| {
                let (what, client_token) =
                    (format!("tell zone {zone} of zone {other}"), client_token());
                control.ask(
                    &what,
                    &v1::RegisterZoneRequest {
                        zone: zone.clone(),
                        other: other.clone(),
                        members,
                        client_token,
                        ..Default::default()
                    },
                )
            };
        let own = self.enrolment.control(&joined.members.join(","))?;
        let first_cells = region.zones()?.zones;
        // Cells pass on their members with the directory.
        for other in
            zones.iter().filter(|other| **other != joined.zone && joined.part_of.is_empty())
        {
            if first_cells.iter().any(|first| first.name == *other) {
                register(&own, &joined.zone, other, members_of(region, other)?)?;
            }
            register(region, other, &joined.zone, joined.members.clone())?;
        }
        Ok(())
    }
}

/// The number of this host's member; `None` if the zone has enough, unless it is to be a witness.
fn add_member(
    control: &ZoneClient,
    zone: &str,
    listen: &str,
    is_witness: bool,
) -> Result<Option<u64>, Failure> {
    let members = control.ask("list the members", &v1::ListMembersRequest::default())?.members;
    match members.iter().find(|member| member.address == listen) {
        // An interrupted command has added it.
        Some(own) if own.role() == v1::MemberRole::Learner => return Ok(Some(own.id)),
        Some(own) => {
            let why = format!("member-{} had this address, and its files are gone", own.id);
            return Err(refusal(FailureKind::Conflict, why)
                .try_next(format!("`ashlar controlplane remove {}` first", own.id)));
        }
        None if members.len() >= MEMBERS_WANTED && !is_witness => return Ok(None),
        None if stores::has_files(files::MEMBER_DATA.as_ref()) => return Err(leftover_member()),
        None => {}
    }
    let request = v1::AddMemberRequest {
        address: listen.to_owned(),
        client_token: client_token(),
        zone: zone.to_owned(),
        dry_run: false,
    };
    Ok(Some(control.ask("add a member", &request)?.member))
}

pub(super) fn await_that(
    what: &str,
    service: HostService,
    mut is_so: impl FnMut() -> bool,
) -> Result<(), Failure> {
    let (began, mut has_told) = (Instant::now(), false);
    while !is_so() {
        if began.elapsed() > STARTED_WITHIN {
            let next = format!("see `{}`, then repeat this command", service.log_command());
            return Err(refusal(FailureKind::Timeout, format!("waited in vain until {what}"))
                .try_next(next));
        }
        if began.elapsed() > Duration::from_secs(3) && !std::mem::replace(&mut has_told, true) {
            ashlar_admin::internal::inform(&format!(
                "waiting until {what}; `{}` shows its progress",
                service.log_command()
            ));
        }
        std::thread::sleep(CHECK_EVERY);
    }
    Ok(())
}
