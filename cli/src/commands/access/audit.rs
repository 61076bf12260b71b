//! `ashlar audit`: merges the audit logs of all members.

use std::collections::BTreeSet;
use std::time::Duration;

use ashlar_admin::Failure;
use ashlar_cli_base::connect::{self, ZoneClient, unix_millis};
use ashlar_cli_base::global::GlobalArgs;
use ashlar_cli_base::render::{Format, Renderer, Show, columns, date};
use ashlar_cli_base::{completion, duration};
use ashlar_host::process;
use ashlar_proto::v1;
use serde::Serialize;

use crate::output::{failure, watch};

/// How long to wait for a zone's leader to say which members were removed.
const EVENTS_WITHIN: Duration = Duration::from_secs(1);

#[derive(Debug, clap::Args)]
pub(crate) struct AuditArgs {
    /// Show only entries whose name, call or request contains this.
    #[arg(default_value = "", value_name = "TEXT")]
    containing: String,
    /// Ask only the members of this zone.
    #[arg(long, add = completion::zones())]
    zone: Option<String>,
    /// Show only this much of the past, for example 2h.
    #[arg(long, value_name = "TIME", value_parser = duration::parse_span)]
    since: Option<u64>,
    /// Show only calls that were refused for their certificate or role.
    #[arg(long)]
    refused: bool,
    /// Show only the newest entries.
    #[arg(long, value_name = "COUNT", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    newest: u32,
}

#[derive(Debug, Serialize)]
struct AuditRow {
    at_unix_millis: u64,
    member: String,
    who: String,
    caller: String,
    call: String,
    request: String,
    outcome: String,
    error: String,
    request_id: String,
    /// The number of earlier, equal refusals that the row stands for too. Only the table merges them.
    #[serde(skip)]
    repeats: u64,
}

#[derive(Debug, Default, Serialize)]
struct AuditList {
    /// Oldest first.
    entries: Vec<AuditRow>,
    /// Whose entries are missing, and why.
    missing: Vec<String>,
}

impl Show for AuditList {
    fn table(&self) -> String {
        let rows = self.entries.iter().map(|one| {
            let details = [&one.request, &one.error]
                .map(|text| text.replace(char::is_control, " "))
                .join(" ");
            let details = match one.repeats {
                0 => details,
                repeats => format!("{details} (the last of {} times)", repeats + 1),
            };
            [
                date(one.at_unix_millis),
                one.who.clone(),
                one.caller.clone(),
                one.call.clone(),
                one.outcome.clone(),
                details,
            ]
        });
        columns(["TIME", "WHO", "FROM", "CALL", "OUTCOME", "DETAILS"], rows)
    }
}

pub(crate) fn run(
    arguments: AuditArgs,
    global: &GlobalArgs,
    output: &Renderer,
) -> Result<(), Failure> {
    process::end_on_broken_pipe();
    let (control, mut list) = (connect::find(global)?, AuditList::default());
    let AuditArgs { containing, zone, since, refused, newest } = arguments;
    let since_unix_millis = since.map_or(0, |since| unix_millis().saturating_sub(since));
    let request = &v1::ListAuditRequest {
        newest,
        since_unix_millis,
        only_refused: refused,
        containing,
        merge_refusals: output.format() == Format::Table,
    };
    let (mut members, mut failures) = (Vec::new(), Vec::new());
    for zone in watch::zones(&control, zone)? {
        list.missing.extend(removed_members(&control, &zone, since_unix_millis));
        let question = v1::ListMembersRequest {
            zone: zone.clone(),
            consistency: v1::Consistency::Stale.into(),
        };
        match control.ask(&format!("list the members of zone {zone}"), &question) {
            Ok(answer) => members.extend(
                answer
                    .members
                    .into_iter()
                    .map(|one| (format!("{zone}-member-{}", one.id), one.address)),
            ),
            Err(failure) => failures.push(failure),
        }
    }
    let ask = async |(member, address): &(String, String)| {
        ZoneClient::of(vec![address.clone()])
            .call(&format!("read the audit log of {member}"), control.within(), request)
            .await
    };
    let answers = connect::runtime()?.block_on(futures::future::join_all(members.iter().map(ask)));
    let has_answer = answers.iter().any(Result::is_ok);
    for ((member, _), answer) in members.iter().zip(answers) {
        let Ok(answer) = answer.map_err(|failure| failures.push(failure)) else { continue };
        list.missing.extend(
            (answer.lost > 0).then(|| format!("{member} could not write {} entries", answer.lost)),
        );
        list.entries.extend(answer.entries.into_iter().map(|entry| AuditRow {
            at_unix_millis: entry.at_unix_millis,
            member: member.clone(),
            who: entry.who,
            caller: entry.caller,
            call: entry.call,
            request: entry.request,
            outcome: entry.outcome,
            error: entry.error,
            request_id: entry.request_id,
            repeats: entry.repeats,
        }));
    }
    if let Some(failure) = failures.pop_if(|_| !has_answer) {
        return Err(failure);
    }
    list.missing.extend(failures.iter().map(ToString::to_string));
    list.missing.iter().for_each(|why| failure::warn(why));
    drop_repeats(&mut list.entries);
    list.entries.sort_by_key(|entry| entry.at_unix_millis);
    if list.entries.len() >= newest as usize && output.format() == Format::Table {
        failure::inform(&format!("these are the newest {newest} entries; --newest shows more"));
    }
    list.entries.drain(..list.entries.len().saturating_sub(newest as usize));
    output.show(&list)
}

/// A sentence for each member that has left since then, as far as the zone's events go back. It took its log with it.
fn removed_members(control: &ZoneClient, zone: &str, since_unix_millis: u64) -> Vec<String> {
    let request = v1::ListEventsRequest { zone: zone.to_owned(), newest: 0 };
    // The audit log is needed in an outage too, when no leader lists events.
    let listed = connect::block_on(control.call("list the events", EVENTS_WITHIN, &request));
    let events = listed.map(|listed| listed.events).unwrap_or_default().into_iter();
    let removals = events.filter(|event| {
        event.kind() == v1::EventKind::MemberRemoved && event.at_unix_millis >= since_unix_millis
    });
    let sentence = |event: v1::Event| {
        format!(
            "zone {zone}, {}: {}; the calls that this member had taken are not listed",
            date(event.at_unix_millis),
            event.text
        )
    };
    removals.map(sentence).collect()
}

/// Without TLS, each member on the way of a change records it. Keeps a forwarded entry only if it says more.
fn drop_repeats(rows: &mut Vec<AuditRow>) {
    rows.sort_by_key(|row| (row.who == "forwarded", row.outcome != "OK"));
    let (mut calls, mut successes) = (BTreeSet::new(), BTreeSet::new());
    rows.retain(|row| {
        let call = [&row.request_id, &row.caller, &row.call, &row.request].map(String::clone);
        let is_new_success = row.outcome == "OK" && successes.insert(call.clone());
        calls.insert(call) || is_new_success || row.who != "forwarded"
    });
}
