//! `ashlar config`: the settings that zones keep for all their hosts.

use ashlar_admin::{Failure, FailureKind};
use ashlar_cli_base::completion;
use ashlar_cli_base::connect::{self, ZoneClient, block_on};
use ashlar_cli_base::global::GlobalArgs;
use ashlar_cli_base::render::{Renderer, Show, columns, date};
use ashlar_proto::v1;
use serde::Serialize;

use crate::output::unreachable_zones::{self, MissingZone};

#[derive(Debug, clap::Args)]
pub(crate) struct ConfigArgs {
    /// Only this zone (default: all).
    #[arg(long, global = true, add = completion::zones())]
    zone: Option<String>,
    #[command(subcommand)]
    command: ConfigCommand,
}

#[derive(Debug, clap::Subcommand)]
enum ConfigCommand {
    /// Print the value of a setting; a table if hosts use different ones.
    Get {
        /// As in `config list`.
        key: String,
    },
    /// Change a setting on all hosts, without a restart. It overrides their files.
    Set {
        /// As in `config list`, or `snapshots.copy_to.NAME`.
        key: String,
        /// The new value.
        #[arg(required_unless_present = "unset")]
        value: Option<String>,
        /// Remove the zone's value, so that files and the default hold again.
        #[arg(long, conflicts_with = "value")]
        unset: bool,
        /// Validate, but change nothing.
        #[arg(long)]
        dry_run: bool,
    },
    /// List all settings, and where each value comes from.
    #[command(alias = "ls")]
    List,
    /// List who has changed which setting.
    History {
        /// Only this one.
        key: Option<String>,
    },
}

#[derive(Debug, Serialize)]
struct SettingRow {
    zone: String,
    key: String,
    value: String,
    /// `zone`, `file` or `default`.
    source: &'static str,
    /// Empty: all.
    members: Vec<u64>,
    /// A file has it, but the zone's value holds.
    overridden: bool,
}

fn rows_of(zone: &str, setting: v1::ConfigSetting) -> Vec<SettingRow> {
    let row = |value: &String, source| SettingRow {
        zone: zone.to_owned(),
        key: setting.key.clone(),
        value: value.clone(),
        source,
        members: Vec::new(),
        overridden: source != "zone" && setting.value.is_some(),
    };
    let mut rows: Vec<_> = setting.value.iter().map(|value| row(value, "zone")).collect();
    for file in setting.files.iter().filter(|file| file.value.is_some() || setting.value.is_none())
    {
        let new = file
            .value
            .as_ref()
            .map_or_else(|| row(&setting.default_value, "default"), |value| row(value, "file"));
        match rows.iter_mut().find(|row| (&row.value, row.source) == (&new.value, new.source)) {
            Some(row) => row.members.push(file.member),
            None => rows.push(SettingRow { members: vec![file.member], ..new }),
        }
    }
    if let [only @ SettingRow { source: "default", .. }] = &mut rows[..] {
        only.members.clear();
    }
    rows
}

fn cell(value: Option<&String>) -> String {
    value.map_or("-", |value| if value.is_empty() { "(none)" } else { value }).to_owned()
}

#[derive(Debug, Serialize)]
struct SettingList {
    /// For `get`, if all hosts use the same.
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<String>,
    settings: Vec<SettingRow>,
    unreachable_zones: Vec<MissingZone>,
}

impl Show for SettingList {
    fn table(&self) -> String {
        let rows = self.settings.iter().map(|one| {
            let members: String = one.members.iter().map(|id| format!(" member-{id}")).collect();
            let note = match one.source {
                _ if one.overridden => " (overridden)",
                "default" if one.key == "node.http_listen" => ", unless a node's file has it",
                _ => "",
            };
            let on = if members.is_empty() { "" } else { " on" };
            [
                one.zone.clone(),
                one.key.clone(),
                cell(Some(&one.value)),
                format!("{}{on}{members}{note}", one.source),
            ]
        });
        let shown =
            self.value.clone().unwrap_or_else(|| columns(["ZONE", "KEY", "VALUE", "FROM"], rows));
        unreachable_zones::below(shown, &self.unreachable_zones)
    }
}

#[derive(Debug, Serialize)]
struct SettingHistoryRow {
    zone: String,
    at_unix_millis: u64,
    key: String,
    value: Option<String>,
    previous: Option<String>,
    set_by: String,
}

#[derive(Debug, Serialize)]
struct SettingHistory {
    changes: Vec<SettingHistoryRow>,
    unreachable_zones: Vec<MissingZone>,
}

impl Show for SettingHistory {
    fn table(&self) -> String {
        let rows = self.changes.iter().map(|one| {
            let [previous, value] = [&one.previous, &one.value].map(|value| cell(value.as_ref()));
            [
                one.zone.clone(),
                date(one.at_unix_millis),
                one.set_by.clone(),
                one.key.clone(),
                previous,
                value,
            ]
        });
        unreachable_zones::below(
            columns(["ZONE", "TIME", "WHO", "KEY", "FROM", "TO"], rows),
            &self.unreachable_zones,
        )
    }
}

#[derive(Debug, Serialize)]
struct ChangedSetting {
    key: String,
    value: Option<String>,
    zones: Vec<String>,
    dry_run: bool,
}

impl Show for ChangedSetting {
    fn table(&self) -> String {
        let (key, zones) = (&self.key, self.zones.join(", "));
        let what = self.value.as_ref().map_or("unset".to_owned(), |value| format!("{value:?}"));
        match self.dry_run {
            true => format!("dry run: {key} would be {what} in zone {zones}"),
            false if key == "snapshots.repository" => {
                format!(
                    "{key} is {what} in zone {zones}\nnext: `ashlar health` says whether every member can use it"
                )
            }
            false => format!("{key} is {what} in zone {zones}"),
        }
    }
}

/// The rows of all zones that answer, and the other zones.
fn gather<T>(
    control: &ZoneClient,
    zone: Option<String>,
    rows: impl Fn(&str, v1::GetConfigResponse) -> Vec<T>,
) -> Result<(Vec<T>, Vec<MissingZone>), Failure> {
    let (zones, mut found, mut missing) =
        (block_on(control.cell_names(zone.as_deref()))?, Vec::new(), Vec::new());
    for zone in &zones {
        match block_on(control.admin().config(zone)) {
            Err(failure) if missing.len() + 1 < zones.len() => {
                missing.push(MissingZone::new(zone, &failure))
            }
            answer => found.extend(rows(zone, answer?)),
        }
    }
    Ok((found, missing))
}

pub(crate) fn run(
    ConfigArgs { zone, command }: ConfigArgs,
    global: &GlobalArgs,
    output: &Renderer,
) -> Result<(), Failure> {
    ashlar_host::process::end_on_broken_pipe();
    let control = connect::find(global)?;
    let settings = |zone: &str, answer: v1::GetConfigResponse| {
        answer.settings.into_iter().flat_map(|one| rows_of(zone, one)).collect()
    };
    match command {
        ConfigCommand::Set { key, value, dry_run, .. } => {
            let (zone, shown) = (zone.unwrap_or_default(), (key.clone(), value.clone()));
            let zones = block_on(control.admin().set_config(v1::SetConfigRequest {
                zone,
                key,
                value,
                dry_run,
                ..Default::default()
            }))?;
            output.show(&ChangedSetting { key: shown.0, value: shown.1, zones, dry_run })
        }
        ConfigCommand::List => {
            let (settings, unreachable_zones) = gather(&control, zone, settings)?;
            output.show(&SettingList { value: None, settings, unreachable_zones })
        }
        ConfigCommand::Get { key } => {
            let (mut settings, unreachable_zones): (Vec<SettingRow>, _) =
                gather(&control, zone, settings)?;
            settings.retain(|one| one.key == key && !one.overridden);
            let unknown = || {
                Failure::new(FailureKind::NotFound, format!("get {key}"))
                    .because("no such setting")
                    .try_next("ashlar config list")
            };
            let first = settings.first().ok_or_else(unknown)?.value.clone();
            let value = settings.iter().all(|one| one.value == first).then_some(first);
            output.show(&SettingList { value, settings, unreachable_zones })
        }
        ConfigCommand::History { key } => {
            let (mut changes, unreachable_zones) = gather(&control, zone, |zone, answer| {
                let row = |v1::ConfigChange { at_unix_millis, key, value, previous, set_by }| {
                    SettingHistoryRow {
                        zone: zone.to_owned(),
                        at_unix_millis,
                        key,
                        value,
                        previous,
                        set_by,
                    }
                };
                answer.history.into_iter().map(row).collect()
            })?;
            changes.retain(|one| key.as_ref().is_none_or(|key| *key == one.key));
            output.show(&SettingHistory { changes, unreachable_zones })
        }
    }
}
