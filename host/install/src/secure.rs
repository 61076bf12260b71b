//! `ashlar cluster secure`: the first and the last step of moving a running region to TLS. In between, its hosts join.

use std::time::Instant;

use ashlar_admin::connect::ZoneClient;
use ashlar_admin::{Failure, FailureKind};
use ashlar_proto::v1;
use ashlar_tls::{Subject, TrustPolicy};

use super::certificates::{Enrolment, has_authority};
use super::files::HostFiles;
use super::trust::set_trust;
use super::{HostOptions, HostSetup, JoinedView, addresses, refusal};

/// Nodes and members report every two seconds.
const REPORT_AGE_MAX_MILLIS: u64 = 10_000;

fn allow_plain(control: &ZoneClient, what: &str, allows: bool) -> Result<Vec<String>, Failure> {
    set_trust(
        control,
        what,
        &v1::SetTrustRequest { allows_plain: Some(allows), ..Default::default() },
    )
}

/// Creates the authority on this host, and lets all zones accept TLS.
///
/// # Errors
/// If this host has no member, or the move has begun elsewhere or is over.
pub fn begin(within: std::time::Duration) -> Result<JoinedView, Failure> {
    let files = HostFiles::read()?;
    let listen = files.member.as_ref().map(|member| member.listen.clone());
    let listen = listen.ok_or_else(|| {
        refusal(FailureKind::Usage, "the move to TLS begins on a host with a member")
    })?;
    let control = Enrolment::as_before(&listen, within)?.control(&listen)?;
    let trust = control.ask("ask whether the zone has TLS", &v1::GetTrustRequest::default())?;
    match (trust.trust.and_then(|trust| trust.allows_plain), trust.holders.is_empty()) {
        (Some(true), _) if !has_authority() => {
            return Err(refusal(FailureKind::Conflict, "the move has begun on another host")
                .try_next("`ashlar cluster token` there, and `ashlar cluster join TOKEN` here"));
        }
        (Some(false), _) | (None, false) => {
            return Err(refusal(FailureKind::Conflict, "the zone requires TLS already"));
        }
        _ => {}
    }
    let enrolment =
        Enrolment::founding(TrustPolicy { allows_plain: true, ..Default::default() }, within)?;
    allow_plain(&control, "begin the move to TLS", true)?;
    let setup = HostSetup {
        enrolment,
        host: &HostOptions::default(),
        own: addresses::host_of(&listen).to_owned(),
    };
    setup.enrolment.provide_for_host(true, &listen)?;
    setup.invite(setup.join(&listen)?)
}

/// Requires TLS in all zones, and returns them.
///
/// # Errors
/// If that would cut a process off, unless by `force`.
pub fn finish(control: &ZoneClient, force: bool) -> Result<Vec<String>, Failure> {
    const WHAT: &str = "require TLS";
    if ashlar_proto::connector::credentials().is_plain() {
        return Err(Failure::new(FailureKind::Usage, WHAT)
            .because("this command has no certificate")
            .try_next("run it where `ashlar cluster secure` has run"));
    }
    let (zones, began) = (super::zones(control)?, Instant::now());
    loop {
        let problems = zones
            .iter()
            .filter(|_| !force)
            .map(|zone| would_be_cut_off(control, zone))
            .collect::<Result<Vec<_>, _>>()?
            .concat();
        if problems.is_empty() {
            let zones = allow_plain(control, WHAT, false)?;
            let own =
                ashlar_proto::connector::credentials().adopt(|policy| policy.allows_plain = false);
            return own
                .map(|()| zones)
                .map_err(|error| Failure::new(FailureKind::Error, WHAT).because(error));
        }
        if began.elapsed() > control.within() {
            let failure =
                problems.iter().fold(Failure::new(FailureKind::Conflict, WHAT), Failure::because);
            return Err(failure.try_next("`ashlar cluster join TOKEN` on these hosts, and restart attach daemons of earlier releases; or --force"));
        }
        std::thread::sleep(super::CHECK_EVERY);
    }
}

fn would_be_cut_off(control: &ZoneClient, zone: &str) -> Result<Vec<String>, Failure> {
    let status = control.ask(
        "get the status",
        &v1::GetStatusRequest { zone: zone.to_owned(), ..Default::default() },
    )?;
    let mut holders = control
        .ask(
            "list certificates",
            &v1::GetTrustRequest { zone: zone.to_owned(), ..Default::default() },
        )?
        .holders;
    holders.retain(|holder| holder.heard_millis_ago < REPORT_AGE_MAX_MILLIS);
    let members = status.members.iter().map(|member| Subject::member(zone, member.id));
    let servers = members.chain(status.nodes.iter().map(|node| Subject::node(zone, node.id)));
    let silent = servers.filter(|server| holders.iter().all(|holder| holder.name != server.name()));
    let mut plain: Vec<_> = holders
        .iter()
        .flat_map(|holder| &holder.plain_peers)
        .map(|host| format!("{host} has a connection without TLS"))
        .collect();
    plain.sort();
    plain.dedup();
    Ok(silent
        .map(|server| format!("{server} is down or has no certificate"))
        .chain(plain)
        .collect())
}
