//! Calls every member of every zone separately, and every zone for its status; checks whether the
//! members agree.
//!
//! Other commands use whichever member answers first. This one looks for members that do not
//! answer, or whose map, clock or release differs from the others.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::{Duration, Instant};

use ashlar_admin::connect::{ZoneClient, unix_millis};
use ashlar_admin::{ErrorReason, Failure, FailureKind};
use ashlar_controlplane::health::words::counted;
use ashlar_proto::address::Address;
use ashlar_proto::v1;
use futures::future::join_all;

use super::DoctorCheck;
use super::member_failure::{MemberFailure, MemberFailureKind};
use super::outage::SilentZone;

const REGION: &str = "region";

/// Time limit of a call to a single member; all members are called at once.
const MEMBER_WITHIN: Duration = Duration::from_secs(2);

/// Time limit of a call to a zone.
const ZONE_WITHIN: Duration = Duration::from_secs(4);

/// If clocks differ by more than this, recorded times are misleading.
const CLOCKS_APART_MAX_MILLIS: u64 = 1_000;

/// All answers.
#[derive(Debug, Default)]
pub struct ZoneReplies {
    /// The answer of each member, by address.
    members: BTreeMap<String, Result<MemberReport, MemberFailure>>,
    /// The status of each zone, by name.
    pub zones: BTreeMap<String, Result<v1::GetStatusResponse, String>>,
    /// Those without a status that have refused the call because of their load.
    pub(super) shedding: BTreeSet<String>,
    /// Those that the role of this certificate may not ask.
    pub(super) forbidden: BTreeSet<String>,
    /// Those that have not answered at all.
    unanswered: BTreeSet<String>,
    /// The names of the members' hosts, by their addresses. They are asked for only if a zone is silent.
    names: BTreeMap<String, String>,
}

impl ZoneReplies {
    /// The members of a zone that has not answered. `None` if it has, also with a refusal.
    pub(super) fn silent_zone(&self, zone: &str) -> Option<SilentZone> {
        self.unanswered.contains(zone).then(|| self.members_of(zone))
    }

    /// Which members of a zone answer. If none of any zone does, the endpoints stand for them.
    pub fn members_of(&self, zone: &str) -> SilentZone {
        let known = self.members.values().flatten().flat_map(|report| &report.answer.zones);
        let listed = known.filter(|one| one.name == zone).flat_map(|one| &one.members);
        let own: BTreeSet<String> = listed.map(Address::url).collect();
        let members = self.members.iter().filter(|(at, _)| own.is_empty() || own.contains(*at));
        let (answering, silent): (Vec<_>, Vec<_>) = members.partition(|(_, it)| it.is_ok());
        SilentZone {
            zone: (!own.is_empty()).then(|| zone.to_owned()),
            silent: silent.iter().map(|(at, _)| bare(at).to_owned()).collect(),
            stopped: (silent.iter())
                .filter(|(_, report)| has_failed_as(report, MemberFailureKind::NotListening))
                .map(|(at, _)| bare(at).to_owned())
                .collect(),
            names: self.names.clone(),
            answering: answering.len(),
        }
    }

    /// What the volumes below `root` are doing whose zones do not answer.
    pub(super) fn attachments_in_outage(&self, root: &Path) -> Vec<DoctorCheck> {
        if self.members.values().all(Result::is_err) {
            return self.members_of("").attachments(root);
        }
        self.unanswered.iter().flat_map(|zone| self.members_of(zone).attachments(root)).collect()
    }

    /// What no zone can say of the volumes below `root`: the same, and which of the others are unusable.
    pub fn attachments_unknown_to_zones(&self, root: &Path) -> Vec<DoctorCheck> {
        let mut checks = self.attachments_in_outage(root);
        let mut unusable = super::attachments::unusable_volumes(root);
        unusable.retain(|one| checks.iter().all(|other| other.about != one.about));
        checks.append(&mut unusable);
        checks
    }

    /// Whether members have answered, and none has this zone.
    pub fn lacks_zone(&self, name: &str) -> bool {
        let mut zones =
            self.members.values().flatten().flat_map(|report| &report.answer.zones).peekable();
        zones.peek().is_some() && zones.all(|zone| zone.name != name)
    }

    /// `zone a`, or `zone a, cell a2`.
    pub(super) fn title(&self, cell: &str) -> String {
        let known = self
            .members
            .values()
            .flatten()
            .flat_map(|report| &report.answer.zones)
            .find(|one| one.name == cell);
        v1::Zone::title(cell, known.map_or("", |one| &one.part_of))
    }

    /// What the member at this `ip:port` runs, if it has answered.
    pub fn build_at(&self, address: &str) -> Option<v1::Build> {
        let report = self.members.get(&Address::url(address))?.as_ref().ok()?;
        Some(v1::Build::reported(report.answer.build.as_ref()))
    }
}

/// The answer of a member.
#[derive(Debug, Clone, Default)]
struct MemberReport {
    answer: v1::ListZonesResponse,
    /// How far its clock is ahead of this host's, in milliseconds; accurate to half the round trip.
    ahead_millis: i64,
    /// Duration of the call.
    round_trip_millis: u64,
}

/// Calls all members, and all zones, or only `only` if it is given.
pub fn ask(control: &ZoneClient, only: Option<&str>, within: Duration) -> ZoneReplies {
    ask_with(control, only, within, status_of)
}

/// The same for their health, so that a status may lack volumes.
pub fn ask_health(control: &ZoneClient, only: Option<&str>, within: Duration) -> ZoneReplies {
    ask_with(control, only, within, health_of)
}

fn ask_with(
    control: &ZoneClient,
    only: Option<&str>,
    within: Duration,
    status_of: impl AsyncFn(&ZoneClient, &str, Duration) -> Result<v1::GetStatusResponse, Failure>,
) -> ZoneReplies {
    let within = within.min(ZONE_WITHIN);
    let Ok(runtime) = ashlar_admin::connect::runtime() else { return ZoneReplies::default() };
    runtime.block_on(async {
        let members = ask_all_members(control).await;
        let mut names: BTreeSet<String> = members
            .values()
            .flatten()
            .flat_map(|report| report.answer.zones.iter().map(|zone| zone.name.clone()))
            .collect();
        if let Some(only) = only {
            names = members
                .values()
                .flatten()
                .flat_map(|report| report.answer.cells_of(only))
                .chain([only.to_owned()])
                .collect();
        }
        let ways: Vec<_> = names.iter().map(|zone| way_to(zone, control, &members)).collect();
        let asks = names.iter().zip(&ways).map(|(zone, way)| status_of(way, zone, within));
        let [mut shedding, mut forbidden, mut unanswered] = [const { BTreeSet::new() }; 3];
        let answers = names.iter().zip(join_all(asks).await).map(|(zone, answer)| {
            if answer.as_ref().is_err_and(is_unanswered) {
                unanswered.insert(zone.clone());
            }
            if answer.as_ref().is_err_and(|failure| failure.kind() == FailureKind::Throttled) {
                shedding.insert(zone.clone());
            }
            if answer.as_ref().err().and_then(Failure::exact_reason)
                == Some(ErrorReason::PermissionDenied)
            {
                forbidden.insert(zone.clone());
            }
            (zone.clone(), answer.map_err(|failure| failure.outermost_cause()))
        });
        let zones = answers.collect();
        let names =
            if unanswered.is_empty() { BTreeMap::new() } else { host_names(&members).await };
        ZoneReplies { members, zones, shedding, forbidden, unanswered, names }
    })
}

/// Calls only the members, for a command that has waited for a zone in vain.
pub fn ask_only_members(control: &ZoneClient) -> ZoneReplies {
    let Ok(runtime) = ashlar_admin::connect::runtime() else { return ZoneReplies::default() };
    let members = runtime.block_on(ask_all_members(control));
    ZoneReplies { names: runtime.block_on(host_names(&members)), members, ..Default::default() }
}

/// A member knows the names of its zone's hosts without a leader too.
async fn host_names(
    members: &BTreeMap<String, Result<MemberReport, MemberFailure>>,
) -> BTreeMap<String, String> {
    let one_per_zone: BTreeMap<_, _> = members
        .iter()
        .filter_map(|(at, report)| Some((&report.as_ref().ok()?.answer.zone, at)))
        .collect();
    let ask = async |at: &String| {
        let request = v1::ListMembersRequest {
            consistency: v1::Consistency::Stale.into(),
            ..Default::default()
        };
        ZoneClient::of(vec![at.clone()]).call("ask a member", MEMBER_WITHIN, &request).await
    };
    let lists = join_all(one_per_zone.into_values().map(ask)).await;
    let all = lists.into_iter().flatten().flat_map(|list| list.members);
    all.filter(|one| !one.host_name.is_empty()).map(|one| (one.address, one.host_name)).collect()
}

async fn ask_all_members(
    control: &ZoneClient,
) -> BTreeMap<String, Result<MemberReport, MemberFailure>> {
    let mut members = ask_members(control.endpoints().to_vec()).await;
    // Also call members that are known only to other members.
    let named = members.values().flatten().flat_map(|report| &report.answer.zones);
    let named: BTreeSet<String> = named.flat_map(|zone| &zone.members).map(Address::url).collect();
    let more = named.into_iter().filter(|address| !members.contains_key(address)).collect();
    members.extend(ask_members(more).await);
    members
}

/// Members of all releases say it only in these words.
fn is_isolated(zone: &v1::Zone) -> bool {
    zone.cause == "an operator has isolated it"
}

/// Only its own members answer for an isolated zone.
fn way_to(
    zone: &str,
    control: &ZoneClient,
    members: &BTreeMap<String, Result<MemberReport, MemberFailure>>,
) -> ZoneClient {
    let mut known = members.values().flatten().flat_map(|report| &report.answer.zones);
    let isolated = known.find(|known| known.name == zone && is_isolated(known));
    isolated.map_or_else(|| control.clone(), |isolated| control.at(&isolated.members))
}

/// Whether a call has failed for lack of a leader. Members that run block it meanwhile. A member that has halted on a log
/// entry says so instead, and names its own remedy.
pub fn is_unanswered(failure: &Failure) -> bool {
    matches!(failure.kind(), FailureKind::Timeout | FailureKind::Unavailable)
        && !failure.outermost_cause().contains("`ashlar health release ")
}

async fn ask_members(
    addresses: Vec<String>,
) -> BTreeMap<String, Result<MemberReport, MemberFailure>> {
    let answers = join_all(addresses.iter().map(|address| call_member(address))).await;
    addresses.clone().into_iter().zip(answers).collect()
}

async fn call_member(address: &str) -> Result<MemberReport, MemberFailure> {
    let alone = ZoneClient::of(vec![address.to_owned()]);
    let began = Instant::now();
    let before = unix_millis();
    let answer =
        alone.call("ask a member", MEMBER_WITHIN, &v1::ListZonesRequest {}).await?.with_cells();
    let took = u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX);
    let here = before.saturating_add(took / 2);
    let ahead = i128::from(answer.now_unix_millis) - i128::from(here);
    let ahead_millis = i64::try_from(ahead).unwrap_or(i64::MAX);
    Ok(MemberReport { answer, ahead_millis, round_trip_millis: took })
}

async fn status_of(
    control: &ZoneClient,
    zone: &str,
    within: Duration,
) -> Result<v1::GetStatusResponse, Failure> {
    let request = v1::GetStatusRequest { zone: zone.to_owned(), ..Default::default() };
    control.call(&format!("show the status of zone {zone}"), within, &request).await
}

async fn health_of(
    control: &ZoneClient,
    zone: &str,
    within: Duration,
) -> Result<v1::GetStatusResponse, Failure> {
    let (what, began) = (format!("check zone {zone}"), Instant::now());
    let request = |with_status| v1::GetHealthRequest {
        zone: zone.to_owned(),
        with_status,
        ..Default::default()
    };
    // Only the releases of nodes need the status, which may be throttled.
    let (bare, whole) = (request(false), request(true));
    let (health, status) =
        futures::join!(control.call(&what, within, &bare), control.call(&what, within / 4, &whole));
    match health {
        Ok(answer) => {
            let status = status.ok().and_then(|answer| answer.status).unwrap_or_default();
            Ok(v1::GetStatusResponse { health: answer.health, ..status })
        }
        // The leader runs an earlier release.
        Err(failure) if failure.kind() == FailureKind::Error => {
            status_of(control, zone, within.saturating_sub(began.elapsed())).await
        }
        Err(failure) => Err(failure),
    }
}

/// Runs all checks that compare members.
pub(super) fn checks(answers: &ZoneReplies) -> Vec<DoctorCheck> {
    let reports: BTreeMap<&str, &MemberReport> = answers
        .members
        .iter()
        .filter_map(|(address, report)| Some((bare(address), report.as_ref().ok()?)))
        .collect();
    let mut checks = vec![members_answer(answers)];
    if !reports.is_empty() {
        checks.extend([reach(&reports), zone_map(&reports), clocks(&reports), releases(answers)]);
    }
    let halted = reports
        .values()
        .map(|report| &report.answer)
        .filter(|answer| !answer.halted.is_empty() && answers.zones.contains_key(&answer.zone));
    checks.extend(halted.map(|answer| {
        DoctorCheck::failure(
            "ZONE_POISON",
            &answers.title(&answer.zone),
            answer.halted.clone(),
            "start all members; see \"A member is halted\" in docs/operate/poison.md",
        )
    }));
    // Without a majority, the members that run cannot serve their zone. That needs no remedy of its own.
    if let [zone] = Vec::from_iter(&answers.unanswered)[..]
        && let silent = answers.members_of(zone)
        && silent.silent.len() == answers.members.values().filter(|it| it.is_err()).count()
        && !silent.silent.is_empty()
    {
        let follows = |check: &&mut DoctorCheck| {
            check.remedy.is_some()
                && ["REGION_MEMBERS_ANSWER", "REGION_ZONES_REACHED"].contains(&&*check.code)
        };
        for check in checks.iter_mut().filter(follows) {
            (check.root_cause, check.remedy) = (silent.found(), Some(silent.remedy()));
        }
    }
    let mutes = || {
        answers
            .zones
            .values()
            .flatten()
            .flat_map(|status| &status.health)
            .flat_map(|health| &health.mutes)
    };
    for check in checks.iter_mut().filter(|check| check.remedy.is_some()) {
        // Who has muted a lost member has muted its symptom too.
        let is_symptom = check.code == "REGION_MEMBERS_ANSWER";
        check.muted = mutes()
            .any(|mute| mute.code == check.code || (is_symptom && mute.code == "ZONE_MEMBERS"));
    }
    checks
}

fn has_failed_as(report: &Result<MemberReport, MemberFailure>, kind: MemberFailureKind) -> bool {
    report.as_ref().is_err_and(|failure| failure.kind == kind)
}

fn bare(address: &str) -> &str {
    Address::new(address).authority()
}

fn check(code: &'static str, faults: &[String], fine: String, remedy: &str) -> DoctorCheck {
    if faults.is_empty() {
        return DoctorCheck::ok(code, REGION, fine);
    }
    DoctorCheck::warning(code, REGION, faults.join("; "), remedy)
}

fn members_answer(answers: &ZoneReplies) -> DoctorCheck {
    let code = "REGION_MEMBERS_ANSWER";
    let silent = answers.members.iter().filter_map(|(address, report)| {
        let why = &report.as_ref().err()?.cause;
        let why = why.strip_prefix(&format!("{address}: ")).unwrap_or(why);
        Some(format!("{}: {why}", bare(address)))
    });
    let silent: Vec<String> = silent.collect();
    let remedy = "start the members that do not answer, or allow this host to connect to them";
    if !silent.is_empty() && silent.len() == answers.members.len() {
        // Members that refuse this host are running.
        let is_refused = |report| has_failed_as(report, MemberFailureKind::NotTrusted);
        let remedy = match answers.members.values().any(is_refused) {
            true => "if this host was retired, remove the package ashlar; otherwise run `ashlar cluster join TOKEN` here, with a \
                     token from `ashlar cluster token` on another host".to_owned(),
            false => answers.members_of("").remedy(),
        };
        return DoctorCheck::failure(code, REGION, silent.join("; "), remedy);
    }
    let zones = answers.members.values().flatten().flat_map(|report| &report.answer.zones);
    let named: BTreeSet<String> = zones.flat_map(|zone| &zone.members).map(Address::url).collect();
    let remedy = match answers
        .members
        .iter()
        .all(|(at, report)| report.is_ok() || !named.contains(at))
    {
        true => {
            "no zone names such a member; if it was removed, run `ashlar cluster refresh`, or take it out of \
                 `endpoint` in config.toml"
        }
        false => remedy,
    };
    let fine = counted(answers.members.len(), "member answers", "members answer");
    match cause_of_silence(answers).filter(|cause| !cause.root_cause.is_empty()) {
        Some(cause) => DoctorCheck {
            root_cause: cause.root_cause.clone(),
            ..check(code, &silent, fine, &cause.remedy)
        },
        None => check(code, &silent, fine, remedy),
    }
}

/// The fault of a zone whose leader misses all the members that this host misses.
fn cause_of_silence(answers: &ZoneReplies) -> Option<&v1::HealthCheck> {
    let silent: Vec<_> =
        answers.members.iter().filter(|(_, report)| report.is_err()).map(|(at, _)| at).collect();
    let misses_them = |zone: &&v1::GetStatusResponse| {
        !silent.is_empty()
            && silent.iter().all(|at| {
                zone.members.iter().any(|one| !one.reachable && Address::url(&one.address) == **at)
            })
    };
    let zone = answers.zones.values().flatten().find(misses_them)?;
    zone.health.as_ref()?.checks.iter().find(|check| check.code == "ZONE_MEMBERS")
}

/// Whether members reach the other zones.
fn reach(reports: &BTreeMap<&str, &MemberReport>) -> DoctorCheck {
    let (mut faults, mut remedies) = (Vec::new(), BTreeSet::new());
    for (address, report) in reports {
        for zone in report.answer.zones.iter().filter(|zone| !zone.reachable) {
            remedies.insert(match is_isolated(zone) {
                true => format!("`ashlar zone rejoin {}` ends the isolation", zone.name),
                false => {
                    "start a majority of the zone's members, or restore the connection to them"
                        .to_owned()
                }
            });
            let what = if zone.name == report.answer.zone {
                "serve its zone".to_owned()
            } else {
                format!("reach zone {}", zone.name)
            };
            faults.push(format!(
                "{address} in zone {} cannot {what}: {}",
                report.answer.zone, zone.cause
            ));
        }
    }
    let remedy = &Vec::from_iter(remedies).join("; ");
    check("REGION_ZONES_REACHED", &faults, "all members reach all zones".to_owned(), remedy)
}

/// The zone map is configured per member, so an outdated file may misroute calls.
fn zone_map(reports: &BTreeMap<&str, &MemberReport>) -> DoctorCheck {
    let mut faults = Vec::new();
    let names = |report: &MemberReport| -> Vec<String> {
        report.answer.zones.iter().map(|zone| zone.name.clone()).collect()
    };
    let mut maps: BTreeMap<Vec<String>, Vec<&str>> = BTreeMap::new();
    for (address, report) in reports {
        maps.entry(names(report)).or_default().push(address);
    }
    if maps.len() > 1 {
        for (zones, members) in &maps {
            faults.push(format!("{} know {}", members.join(", "), zones.join(" ")));
        }
    }
    // The current members of each zone, according to its own members.
    let mut now: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for report in reports.values() {
        let own = report.answer.zones.iter().find(|zone| zone.name == report.answer.zone);
        let members = own.map(|zone| zone.members.iter().map(String::as_str));
        now.entry(&report.answer.zone).or_default().extend(members.into_iter().flatten());
    }
    for (address, report) in reports {
        for zone in report.answer.zones.iter().filter(|zone| zone.name != report.answer.zone) {
            let Some(members) = now.get(zone.name.as_str()) else { continue };
            if !zone.members.iter().any(|member| members.contains(member.as_str())) {
                let name = &zone.name;
                faults.push(format!("{address} knows no current member of zone {name}"));
            }
        }
    }
    let remedy = "use the same `zones` table in the configuration of every member, and restart \
                  them one by one";
    check("REGION_ZONE_MAP", &faults, "all members have the same map of zones".to_owned(), remedy)
}

/// Compares all clocks, including this host's, and reports the largest difference.
fn clocks(reports: &BTreeMap<&str, &MemberReport>) -> DoctorCheck {
    let code = "REGION_CLOCKS";
    let known = reports.iter().filter(|(_, report)| report.answer.now_unix_millis > 0);
    let here = [("this host", 0, 0)];
    let all: Vec<(&str, i64, u64)> = known
        .map(|(address, report)| (*address, report.ahead_millis, report.round_trip_millis))
        .chain(here)
        .collect();
    let first = all.iter().min_by_key(|(_, ahead, _)| *ahead);
    let last = all.iter().max_by_key(|(_, ahead, _)| *ahead);
    let (Some(first), Some(last), true) = (first, last, all.len() > 1) else {
        return DoctorCheck::skipped(code, REGION, "no member reported its clock");
    };
    let apart = last.1.abs_diff(first.1);
    let found = format!("{} is {apart} ms ahead of {}", last.0, first.0);
    let unsure = (first.2 + last.2) / 2;
    if apart <= CLOCKS_APART_MAX_MILLIS + unsure {
        return DoctorCheck::ok(code, REGION, format!("at most {apart} ms apart"));
    }
    DoctorCheck::warning(code, REGION, found, "run chrony or systemd-timesyncd on every host")
}

fn releases(answers: &ZoneReplies) -> DoctorCheck {
    let mut releases: BTreeMap<String, Vec<String>> = BTreeMap::new();
    let mut add =
        |build: &v1::Build, who: String| releases.entry(build.to_string()).or_default().push(who);
    add(&v1::Build::current(), "this command".to_owned());
    for (address, report) in &answers.members {
        if let Ok(report) = report {
            add(&v1::Build::reported(report.answer.build.as_ref()), bare(address).to_owned());
        }
    }
    for node in answers.zones.values().flatten().flat_map(|status| &status.nodes) {
        if let Some(build) = &node.build {
            add(build, format!("{}-node-{}", node.zone, node.id));
        }
    }
    let differ: Vec<String> = if releases.len() > 1 {
        releases
            .iter()
            .map(|(release, members)| format!("{release}: {}", members.join(", ")))
            .collect()
    } else {
        Vec::new()
    };
    let fine = format!("all members and nodes run {}", v1::Build::current());
    check(
        "REGION_RELEASES",
        &differ,
        fine,
        "finish the upgrade so that all run the same release: `ashlar upgrade status`",
    )
}

#[cfg(test)]
mod tests {
    use super::super::CheckOutcome::{Failure, Ok as Fine, Warning};
    use super::*;

    fn report(zone: &str, zones: &[(&str, &str)]) -> MemberReport {
        let zones = zones.iter().map(|(name, member)| v1::Zone {
            name: (*name).to_owned(),
            members: vec![(*member).to_owned()],
            reachable: true,
            cause: String::new(),
            ..Default::default()
        });
        let answer = v1::ListZonesResponse {
            zone: zone.to_owned(),
            zones: zones.collect(),
            release: env!("CARGO_PKG_VERSION").to_owned(),
            build: Some(v1::Build::current()),
            now_unix_millis: 1,
            ..Default::default()
        };
        MemberReport { answer, ahead_millis: 0, round_trip_millis: 4 }
    }

    fn region() -> BTreeMap<&'static str, MemberReport> {
        let map = [("a", "a1"), ("b", "b1")];
        BTreeMap::from([("a1", report("a", &map)), ("b1", report("b", &map))])
    }

    fn by_reference<'a>(
        reports: &'a BTreeMap<&'static str, MemberReport>,
    ) -> BTreeMap<&'a str, &'a MemberReport> {
        reports.iter().map(|(address, report)| (*address, report)).collect()
    }

    #[test]
    fn members_that_agree_are_fine() {
        let region = region();
        let reports = by_reference(&region);
        for check in [reach(&reports), zone_map(&reports), clocks(&reports)] {
            assert_eq!(check.outcome(), Fine, "{check:?}");
        }
    }

    #[test]
    fn a_silent_member_is_named_and_silence_of_all_is_a_failure() {
        let mut answers = ZoneReplies::default();
        let refused = MemberFailure { cause: "refused".to_owned(), ..Default::default() };
        answers.members.insert("http://a2".to_owned(), Err(refused));
        assert_eq!(members_answer(&answers).outcome(), Failure);
        answers.members.insert("http://a1".to_owned(), Ok(MemberReport::default()));
        let check = members_answer(&answers);
        assert_eq!((check.outcome(), check.found.as_str()), (Warning, "a2: refused"));
    }

    #[test]
    fn zones_out_of_reach_and_maps_that_differ_are_found() {
        let mut lame = region();
        lame.get_mut("a1").unwrap().answer.zones[1].reachable = false;
        assert_eq!(reach(&by_reference(&lame)).outcome(), Warning);
        let mut forgotten = region();
        forgotten.get_mut("b1").unwrap().answer.zones.remove(0);
        assert_eq!(zone_map(&by_reference(&forgotten)).outcome(), Warning);
        let mut moved = region();
        moved.get_mut("a1").unwrap().answer.zones[1].members = vec!["b9".to_owned()];
        let check = zone_map(&by_reference(&moved));
        assert!(check.found.contains("a1 knows no current member of zone b"), "{check:?}");
    }

    #[test]
    fn clocks_apart_and_mixed_releases_are_found() {
        let mut region = region();
        region.get_mut("a1").unwrap().ahead_millis = -1_500;
        let check = clocks(&by_reference(&region));
        assert_eq!(check.outcome(), Warning);
        assert!(check.found.ends_with("1500 ms ahead of a1"), "{check:?}");
        region.get_mut("a1").unwrap().round_trip_millis = 4_000;
        assert_eq!(clocks(&by_reference(&region)).outcome(), Fine, "no better than the round trip");
        let outcome = |region: &BTreeMap<_, MemberReport>| {
            let members = region
                .iter()
                .map(|(at, report)| (format!("http://{at}"), Ok(report.clone())))
                .collect();
            releases(&ZoneReplies { members, ..ZoneReplies::default() }).outcome()
        };
        assert_eq!(outcome(&region), Fine);
        region.get_mut("a1").unwrap().answer.build.as_mut().unwrap().commit = "another".to_owned();
        assert_eq!(outcome(&region), Warning);
    }

    #[test]
    fn a_zone_of_which_a_member_answers_lacks_a_leader_and_not_all_members() {
        let zone = |name: &str, members: &[&str]| v1::Zone {
            name: name.to_owned(),
            members: members.iter().map(|&member| member.into()).collect(),
            ..Default::default()
        };
        let zones = vec![zone("a", &["a1:1", "a2:1"]), zone("b", &["b1:1"])];
        let answer = v1::ListZonesResponse { zone: "a".to_owned(), zones, ..Default::default() };
        let silent = |member| (Address::url(member), Err(MemberFailure::default()));
        let report = (Address::url("a1:1"), Ok(MemberReport { answer, ..Default::default() }));
        let members = [report, silent("a2:1"), silent("b1:1")].into();
        let replies = ZoneReplies { members, ..Default::default() };
        let found = |zone| replies.members_of(zone).found();
        assert_eq!(found("a"), "no leader answers; 1 of 2 members answers; silent: a2");
        assert_eq!(found("b"), "no member answers; silent: b1");
    }
}
