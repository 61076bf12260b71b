//! `ashlar snapshot schedule`: sets, lists and deletes the schedules of zones.

mod retention;

use ashlar_admin::Failure;
use ashlar_cli_base::connect::{self, ZoneClient, client_token};
use ashlar_cli_base::global::GlobalArgs;
use ashlar_cli_base::render::{Renderer, Show, columns, date};
use ashlar_cli_base::{completion, duration, size};
use ashlar_proto::v1;
use ashlar_types::project::project_of;
use clap::Subcommand;
use serde::Serialize;

use crate::commands::operation::ask_zones;
use crate::output::failure;

/// Commands for schedules.
#[derive(Debug, Subcommand)]
pub(crate) enum ScheduleCommand {
    /// Take snapshots at intervals. A new schedule begins now, or at --at; one of the same name is replaced, and keeps
    /// its rhythm.
    Set(ScheduleArgs),
    /// List the schedules of all zones.
    #[command(alias = "ls")]
    List {
        /// List only this zone.
        #[arg(long, add = completion::zones())]
        zone: Option<String>,
    },
    /// Delete a schedule. Its snapshots stay.
    #[command(alias = "rm")]
    Delete {
        /// Its name.
        name: String,
        /// Zone, if the region has several.
        #[arg(long, add = completion::zones())]
        zone: Option<String>,
        /// Validate, but change nothing.
        #[arg(long)]
        dry_run: bool,
    },
}

#[derive(Debug, clap::Args)]
pub(crate) struct ScheduleArgs {
    /// Its name, unique in the zone.
    name: String,
    /// Volumes of one zone, by id or name. Each snapshot takes all of them at one moment.
    #[arg(required_unless_present_any = ["group", "all_volumes"], add = completion::volumes())]
    volumes: Vec<String>,
    /// The volumes of this group instead, also when it changes.
    #[arg(long, conflicts_with = "volumes")]
    group: Option<String>,
    /// Each volume or group of the zone, also later ones. With a name such as shop.daily, those of project shop.
    #[arg(long, conflicts_with_all = ["volumes", "group"])]
    all_volumes: bool,
    /// Time between snapshots, for example 15m, 6h or 1d.
    #[arg(long, value_name = "TIME", value_parser = interval)]
    every: u64,
    /// Time of day in UTC, for example 02:30. --every must be whole days, or divide a day.
    #[arg(long, value_name = "HH:MM", value_parser = time_of_day)]
    at: Option<u64>,
    /// Take local snapshots, which are no backup (the default if the zone has no repository).
    #[arg(long, conflicts_with_all = ["thin", "copy_to", "verify"])]
    local: bool,
    /// Number of snapshots to keep; older ones of this schedule are deleted.
    #[arg(long)]
    keep: u32,
    /// Also keep one snapshot of each of so many periods, for example 1h:48,1d:30.
    #[arg(long, value_name = "PERIOD:COUNT", value_delimiter = ',', value_parser = tier)]
    thin: Vec<v1::RetentionTier>,
    /// Copy the newest snapshots to this name in `snapshots.copy_to`, with the same retention.
    #[arg(long, value_name = "NAME")]
    copy_to: Option<String>,
    /// Warn in `health` of an older copy (default: three intervals and ten minutes).
    #[arg(long, value_name = "TIME", requires = "copy_to", value_parser = duration::parse_span)]
    copy_age_max: Option<u64>,
    /// Read and check this much of each snapshot before it is listed, going round the volume, for example 10GiB.
    #[arg(long, value_name = "SIZE", value_parser = size::parse)]
    verify: Option<u64>,
    /// Zone of the volumes (default: that of the first).
    #[arg(long, add = completion::zones())]
    zone: Option<String>,
    /// Validate, but change nothing.
    #[arg(long)]
    dry_run: bool,
}

fn tier(text: &str) -> Result<v1::RetentionTier, String> {
    let (period, keep) = text
        .split_once(':')
        .and_then(|(period, keep)| Some((period, keep.parse().ok()?)))
        .ok_or("use PERIOD:COUNT, such as 1h:48")?;
    Ok(v1::RetentionTier { period_millis: duration::parse_span(period)?, keep })
}

fn time_of_day(text: &str) -> Result<u64, String> {
    let number = |digits: &str, below: u64| {
        let is_plain =
            (1..=2).contains(&digits.len()) && digits.bytes().all(|byte| byte.is_ascii_digit());
        digits.parse().ok().filter(|number: &u64| is_plain && *number < below)
    };
    let minutes = text
        .split_once(':')
        .and_then(|(hour, minute)| Some(number(hour, 24)? * 60 + number(minute, 60)?));
    minutes
        .map(|minutes| minutes * 60_000)
        .ok_or_else(|| "use HH:MM in UTC, such as 02:30".to_owned())
}

/// How often a schedule runs, such as `1 d at 02:30 UTC`.
pub(crate) fn rhythm(interval_millis: u64, time_of_day_millis: Option<u64>) -> String {
    let at = time_of_day_millis
        .map(|millis| format!(" at {:02}:{:02} UTC", millis / 3_600_000, millis / 60_000 % 60));
    duration::age(interval_millis) + &at.unwrap_or_default()
}

fn interval(text: &str) -> Result<u64, String> {
    duration::parse_any(text)?
        .ok_or_else(|| "use a time such as 6h, or delete the schedule".to_owned())
}

/// Runs the command.
///
/// # Errors
/// If the control plane rejects the call.
pub(crate) fn run(
    command: ScheduleCommand,
    global: &GlobalArgs,
    output: &Renderer,
) -> Result<(), Failure> {
    let (control, client_token) = (connect::find(global)?, client_token());
    match command {
        ScheduleCommand::Set(arguments) => set(&control, arguments, output),
        ScheduleCommand::List { zone } => {
            let request = |zone| v1::ListSnapshotSchedulesRequest { zone };
            let answers = ask_zones(&control, "list the schedules", zone, request)?.into_iter();
            let schedules =
                answers.flat_map(|answer| views(answer.schedules, answer.revision)).collect();
            output.show(&ScheduleList { schedules, dry_run: false, next_run_deletes: Vec::new() })
        }
        ScheduleCommand::Delete { name, zone, dry_run } => {
            let zone =
                zone.unwrap_or_else(|| control.default_zone().unwrap_or_default().to_owned());
            let request = v1::DeleteSnapshotScheduleRequest {
                zone,
                name: name.clone(),
                client_token,
                dry_run,
            };
            connect::block_on(control.admin().delete_schedule(request))?;
            output.show(&DeletedSchedule { name, dry_run })
        }
    }
}

fn set(control: &ZoneClient, arguments: ScheduleArgs, output: &Renderer) -> Result<(), Failure> {
    let ScheduleArgs { name, volumes, every, keep, verify, zone, dry_run, .. } = arguments;
    let what = format!("set schedule {name}");
    let zone = zone.map_or_else(|| zone_of(control, &what, &volumes), Ok)?;
    let schedule = v1::SnapshotSchedule {
        name,
        volumes,
        interval_millis: every,
        keep,
        verify_bytes: verify.unwrap_or(0),
        thin: arguments.thin,
        local: arguments.local,
        time_of_day_millis: arguments.at,
        all_volumes: arguments.all_volumes,
        group: arguments.group.unwrap_or_default(),
        copy_to: arguments.copy_to.unwrap_or_default(),
        copy_age_max_millis: arguments.copy_age_max.unwrap_or(0),
        ..Default::default()
    };
    let request = v1::SetSnapshotScheduleRequest {
        zone,
        schedule: Some(schedule),
        client_token: client_token(),
        dry_run,
    };
    let answer = connect::block_on(control.admin().set_schedule(request))?;
    if answer.schedule.as_ref().is_some_and(|set| set.verify_bytes != verify.unwrap_or(0)) {
        failure::warn(
            "the zone's release ignores --verify: upgrade it, and set the schedule again",
        );
    }
    if !arguments.local && answer.schedule.as_ref().is_some_and(|set| set.local) {
        failure::warn(
            "the zone has no `snapshots.repository`, so the schedule takes local snapshots, and no backup. Once the \
             zone has a repository, set the schedule again",
        );
    }
    let next_run_deletes = match answer.schedule.as_ref().zip(answer.revision.as_ref()) {
        Some((planned, at)) if dry_run => {
            connect::block_on(retention::at_stake(control, &at.zone, planned))?
        }
        _ => Vec::new(),
    };
    let schedules = views(answer.schedule, answer.revision);
    output.show(&ScheduleList { schedules, dry_run, next_run_deletes })
}

fn zone_of(control: &ZoneClient, what: &str, volumes: &[String]) -> Result<String, Failure> {
    if let Some(zone) = control.default_zone().or(volumes.is_empty().then_some("")) {
        return Ok(zone.to_owned());
    }
    let request = v1::GetVolumeRequest {
        volume: volumes.first().cloned().unwrap_or_default(),
        ..Default::default()
    };
    Ok(control.ask(what, &request)?.revision.unwrap_or_default().zone)
}

#[derive(Debug, Serialize)]
struct ScheduleView {
    zone: String,
    name: String,
    volumes: Vec<String>,
    /// In the order of `volumes`; empty for a volume without a name.
    volume_names: Vec<String>,
    /// It takes local snapshots.
    local: bool,
    interval_millis: u64,
    /// Since midnight UTC.
    time_of_day_millis: Option<u64>,
    keep: u32,
    next_unix_millis: u64,
    succeeded_unix_millis: u64,
    last_operation: String,
    verify_bytes: u64,
    /// The length of a period in milliseconds, and how many are kept.
    thin: Vec<(u64, u32)>,
    all_volumes: bool,
    group: String,
    copy_to: String,
    copy_age_max_millis: u64,
    copied_unix_millis: u64,
    /// Why its last snapshot keeps failing.
    #[serde(skip_serializing_if = "String::is_empty")]
    error: String,
}

fn views(
    schedules: impl IntoIterator<Item = v1::SnapshotSchedule>,
    at: Option<v1::Revision>,
) -> Vec<ScheduleView> {
    let zone = at.unwrap_or_default().zone;
    let view = |one: v1::SnapshotSchedule| ScheduleView {
        zone: zone.clone(),
        thin: one.thin.iter().map(|tier| (tier.period_millis, tier.keep)).collect(),
        name: one.name,
        volumes: one.volumes,
        volume_names: one.volume_names,
        local: one.local,
        time_of_day_millis: one.time_of_day_millis,
        interval_millis: one.interval_millis,
        keep: one.keep,
        next_unix_millis: one.next_unix_millis,
        succeeded_unix_millis: one.succeeded_unix_millis,
        last_operation: one.last_operation,
        verify_bytes: one.verify_bytes,
        error: one.error,
        all_volumes: one.all_volumes,
        group: one.group,
        copy_to: one.copy_to,
        copy_age_max_millis: one.copy_age_max_millis,
        copied_unix_millis: one.copied_unix_millis,
    };
    schedules.into_iter().map(view).collect()
}

#[derive(Debug, Serialize)]
struct ScheduleList {
    schedules: Vec<ScheduleView>,
    dry_run: bool,
    /// In a dry run: the ids of the snapshots beyond `keep`. A schedule with `thin` spares some of them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    next_run_deletes: Vec<String>,
}

impl ScheduleList {
    fn deletions(&self) -> String {
        if self.next_run_deletes.is_empty() {
            return String::new();
        }
        let spares = self.schedules.iter().any(|one| !one.thin.is_empty());
        let unless = if spares { ", unless --thin keeps them" } else { "" };
        format!(
            "\nits next run would delete for good{unless}:\n  {}",
            self.next_run_deletes.join("\n  ")
        )
    }
}

impl Show for ScheduleList {
    fn table(&self) -> String {
        if self.schedules.is_empty() {
            return "no schedules".to_owned();
        }
        let rows = |one: &ScheduleView| {
            let (every, next) =
                (rhythm(one.interval_millis, one.time_of_day_millis), date(one.next_unix_millis));
            let mut volumes = one.volumes.iter().enumerate().map(|(at, id)| {
                one.volume_names.get(at).filter(|name| !name.is_empty()).unwrap_or(id)
            });
            let first = [
                &one.zone,
                &one.name,
                &if one.local { "local" } else { "backup" }.to_owned(),
                &every,
                &one.thin.iter().fold(one.keep.to_string(), |text, (period, keep)| {
                    format!("{text}, {keep} of {}", duration::age(*period))
                }),
                &if one.verify_bytes == 0 { "-".to_owned() } else { size::show(one.verify_bytes) },
                &next,
                &if one.last_operation.is_empty() {
                    "-".to_owned()
                } else {
                    one.last_operation.clone()
                },
                &match (volumes.next(), project_of(&one.name)) {
                    (Some(volume), _) if one.group.is_empty() => volume.clone(),
                    (Some(volume), _) => format!("{volume} (group {})", one.group),
                    (None, Some(project)) => format!("all of project {project}"),
                    (None, None) => "all".to_owned(),
                },
            ]
            .map(String::clone);
            // A cell has one line, so each further volume has a row.
            let others =
                volumes.map(|volume| ["", "", "", "", "", "", "", "", volume].map(str::to_owned));
            std::iter::once(first).chain(others).collect::<Vec<_>>()
        };
        let header = [
            "ZONE",
            "NAME",
            "KIND",
            "EVERY",
            "KEEP",
            "VERIFY",
            "NEXT",
            "LAST OPERATION",
            "VOLUMES",
        ];
        let failing = self.schedules.iter().filter(|one| !one.error.is_empty());
        let table = failing
            .fold(columns(header, self.schedules.iter().flat_map(rows)), |text, one| {
                format!("{text}\n{} fails: {}", one.name, one.error)
            });
        let copying = self.schedules.iter().filter(|one| !one.copy_to.is_empty());
        let table = copying.fold(table, |text, one| {
            format!(
                "{text}\n{} copies to {}; its age there counts from {}",
                one.name,
                one.copy_to,
                if self.dry_run && one.copied_unix_millis == 0 {
                    "now".into()
                } else {
                    date(one.copied_unix_millis)
                }
            )
        });
        match self.dry_run {
            true => format!("dry run: this would be set\n{table}{}", self.deletions()),
            false => table,
        }
    }
}

#[derive(Debug, Serialize)]
struct DeletedSchedule {
    name: String,
    dry_run: bool,
}

impl Show for DeletedSchedule {
    fn table(&self) -> String {
        match self.dry_run {
            true => format!("dry run: schedule {} would be deleted", self.name),
            false => format!("deleted schedule {}", self.name),
        }
    }
}
