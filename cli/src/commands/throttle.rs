//! `ashlar throttle`: sets, lists and clears limits on calls and rebuilds.

use ashlar_admin::internal::ask_all;
use ashlar_admin::{Failure, FailureKind, IsolationOptions};
use ashlar_cli_base::connect::{self, ZoneClient, client_token};
use ashlar_cli_base::global::GlobalArgs;
use ashlar_cli_base::render::{Renderer, Show, columns};
use ashlar_cli_base::{completion, duration, size};
use ashlar_host::process;
use ashlar_proto::v1;
use clap::Subcommand;
use clap::builder::NonEmptyStringValueParser;
use serde::Serialize;

use crate::commands::volume;

/// Commands for throttles.
#[derive(Debug, Subcommand)]
pub(crate) enum ThrottleCommand {
    /// Limit whatever matches all given keys; with none, all calls to the zone.
    ///
    /// It replaces a throttle with the same keys. Failovers, the I/O of attached volumes and the commands that manage
    /// throttles, nodes and members are never throttled.
    Set(SetThrottleArgs),
    /// List the throttles of all zones.
    #[command(alias = "ls")]
    List {
        /// List only this zone.
        #[arg(long, add = completion::zones())]
        zone: Option<String>,
    },
    /// Clear throttles.
    #[command(alias = "rm")]
    Clear {
        /// Throttles as `list` shows them, for example api=CreateVolume.
        #[arg(value_name = "THROTTLE", required_unless_present = "all")]
        ids: Vec<String>,
        /// Clear all throttles of the zone, except the isolation of a zone.
        #[arg(long, conflicts_with = "ids")]
        all: bool,
        /// Zone, if the region has several.
        #[arg(long, add = completion::zones())]
        zone: Option<String>,
        /// Show them, but change nothing.
        #[arg(long)]
        dry_run: bool,
    },
}

/// Options of `ashlar throttle set`. An empty key, as from an unset variable, would match everything.
#[derive(Debug, clap::Args)]
pub(crate) struct SetThrottleArgs {
    /// Calls or searches per second; for class copy, a size such as 200MiB. 0 stops them.
    #[arg(long, value_parser = rate)]
    rate: (u64, bool),
    /// A class of calls (detach, attach, lookup, change, describe) or of rebuild work (search, copy, placement), or a
    /// kind of operation to pause (snapshot-create, snapshot-copy, snapshot-verify, volume-restore).
    #[arg(long, value_parser = NonEmptyStringValueParser::new())]
    class: Option<String>,
    /// One gRPC call, for example CreateVolume.
    #[arg(long, value_parser = NonEmptyStringValueParser::new())]
    api: Option<String>,
    /// A host's address, a caller's name, or host/name as `ashlar zone load` shows it.
    #[arg(long, value_parser = NonEmptyStringValueParser::new())]
    caller: Option<String>,
    /// Calls that name this volume.
    #[arg(long, add = completion::volumes(), value_parser = NonEmptyStringValueParser::new())]
    volume: Option<String>,
    /// The rebuild work of this node.
    #[arg(long, value_parser = node)]
    node: Option<u32>,
    /// Zone, if the region has several.
    #[arg(long, add = completion::zones())]
    zone: Option<String>,
    #[command(flatten)]
    terms: ThrottleTerms,
}

/// The options of every throttle.
#[derive(Debug, clap::Args)]
pub(crate) struct ThrottleTerms {
    /// Time until it expires, for example 30m, or `never`.
    #[arg(long = "for", value_name = "TIME", default_value = "1h", value_parser = lifetime)]
    lifetime: u64,
    /// Why; shown in lists and events, and to refused callers.
    #[arg(long)]
    reason: Option<String>,
    /// Validate, but change nothing.
    #[arg(long)]
    pub(crate) dry_run: bool,
}

impl ThrottleTerms {
    pub(crate) fn of_isolation(&self) -> IsolationOptions {
        let mut options = IsolationOptions::default();
        options.life_millis = self.lifetime;
        options.reason = self.reason.clone().unwrap_or_default();
        (options.operator, options.dry_run) = (process::operator(), self.dry_run);
        options
    }

    fn request(&self, zone: String, throttle: v1::Throttle) -> v1::SetThrottleRequest {
        let reason = self.reason.clone().unwrap_or_default();
        let throttle = Some(v1::Throttle { left_millis: self.lifetime, reason, ..throttle });
        let (operator, dry_run) = (process::operator(), self.dry_run);
        v1::SetThrottleRequest { zone, throttle, operator, client_token: client_token(), dry_run }
    }
}

/// The rate, and whether it was given as a size.
fn rate(text: &str) -> Result<(u64, bool), String> {
    let text = text.trim().trim_end_matches("/s");
    if text.ends_with(char::is_alphabetic) {
        size::parse(text).map(|bytes| (bytes, true))
    } else {
        text.parse().map(|rate| (rate, false)).map_err(|_| "use a whole number".to_owned())
    }
}

fn node(text: &str) -> Result<u32, String> {
    Some(volume::node_number(text)?)
        .filter(|node| *node > 0)
        .ok_or_else(|| "nodes count from 1".to_owned())
}

fn lifetime(text: &str) -> Result<u64, String> {
    match duration::parse_any(text)? {
        Some(0) => Err("use a longer time, or never".to_owned()),
        millis => Ok(millis.unwrap_or(0)),
    }
}

/// Runs the command.
///
/// # Errors
/// If the control plane rejects the call.
pub(crate) fn run(
    command: ThrottleCommand,
    global: &GlobalArgs,
    output: &Renderer,
) -> Result<(), Failure> {
    process::end_on_broken_pipe();
    let control = connect::find(global)?;
    let or_default = |zone: Option<String>| {
        zone.unwrap_or_else(|| control.default_zone().unwrap_or_default().to_owned())
    };
    let (done, throttles, dry_run) = match command {
        ThrottleCommand::Set(SetThrottleArgs {
            rate: (rate, is_size),
            class,
            api,
            caller,
            volume,
            node,
            zone,
            terms,
        }) => {
            let [class, api, caller, volume] =
                [class, api, caller, volume].map(Option::unwrap_or_default);
            if is_size && class != "copy" {
                return Err(Failure::new(FailureKind::Usage, "set a throttle")
                    .because("only class copy takes a size; other rates count calls or searches"));
            }
            let node = node.unwrap_or(0);
            let throttle = v1::Throttle {
                class,
                api,
                caller,
                volume,
                node,
                per_second: rate,
                ..Default::default()
            };
            let answer =
                control.ask("set a throttle", &terms.request(or_default(zone), throttle))?;
            (Some("set"), views(answer.throttle, answer.revision), terms.dry_run)
        }
        ThrottleCommand::List { zone: Some(zone) } => (None, list(&control, zone)?, false),
        ThrottleCommand::List { zone: None } => {
            let answers =
                connect::block_on(ask_all(&control, ("list the throttles", None), |zone| {
                    v1::ListThrottlesRequest { zone }
                }))?;
            let lists = answers.into_iter().filter_map(|(_, answer)| answer);
            (None, lists.flat_map(|list| views(list.throttles, list.revision)).collect(), false)
        }
        ThrottleCommand::Clear { ids, all, zone, dry_run } => {
            (Some("cleared"), clear(&control, or_default(zone), (&ids, all), dry_run)?, dry_run)
        }
    };
    output.show(&ThrottleList { done, throttles, dry_run })
}

fn list(control: &ZoneClient, zone: String) -> Result<Vec<ThrottleView>, Failure> {
    let answer = control.ask("list the throttles", &v1::ListThrottlesRequest { zone })?;
    Ok(views(answer.throttles, answer.revision))
}

fn clear(
    control: &ZoneClient,
    zone: String,
    (ids, all): (&[String], bool),
    dry_run: bool,
) -> Result<Vec<ThrottleView>, Failure> {
    let what = "clear throttles";
    let mut found = list(control, zone.clone())?;
    found.retain(|throttle| ids.contains(&throttle.id) || (all && throttle.class != "regional"));
    if let Some(unknown) = ids.iter().find(|id| found.iter().all(|throttle| throttle.id != **id)) {
        return Err(Failure::new(FailureKind::NotFound, what)
            .because(format!("the zone has no throttle {unknown}"))
            .try_next("`ashlar throttle list` shows each with its --zone"));
    }
    let ids = found.iter().map(|throttle| throttle.id.clone()).collect();
    control.ask(
        what,
        &v1::ClearThrottlesRequest { zone, ids, client_token: client_token(), dry_run },
    )?;
    Ok(found)
}

#[derive(Debug, Serialize)]
struct ThrottleView {
    zone: String,
    id: String,
    #[serde(skip)]
    class: String,
    per_second: u64,
    /// Null if it never expires.
    left_millis: Option<u64>,
    refused: u64,
    set_by: String,
    reason: String,
}

fn views(
    throttles: impl IntoIterator<Item = v1::Throttle>,
    at: Option<v1::Revision>,
) -> Vec<ThrottleView> {
    let zone = at.unwrap_or_default().zone;
    let view = |throttle| {
        let v1::Throttle { id, class, per_second, left_millis, refused, set_by, reason, .. } =
            throttle;
        let left_millis = Some(left_millis).filter(|left| *left > 0);
        ThrottleView {
            zone: zone.clone(),
            id,
            class,
            per_second,
            left_millis,
            refused,
            set_by,
            reason,
        }
    };
    throttles.into_iter().map(view).collect()
}

#[derive(Debug, Serialize)]
struct ThrottleList {
    #[serde(skip)]
    done: Option<&'static str>,
    throttles: Vec<ThrottleView>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    dry_run: bool,
}

impl Show for ThrottleList {
    fn table(&self) -> String {
        let row = |one: &ThrottleView| {
            let rate = if one.class == "copy" {
                size::show(one.per_second)
            } else {
                one.per_second.to_string()
            };
            let left = one
                .left_millis
                .map_or_else(|| "never".to_owned(), |left| format!("in {}", duration::age(left)));
            [
                &one.zone,
                &one.id,
                &format!("{rate}/s"),
                &left,
                &one.refused.to_string(),
                &one.set_by,
                &one.reason,
            ]
            .map(String::clone)
        };
        let header = ["ZONE", "THROTTLE", "RATE", "EXPIRES", "REFUSED", "SET BY", "REASON"];
        let table = columns(header, self.throttles.iter().map(row));
        match self.done {
            _ if self.throttles.is_empty() => "no throttles".to_owned(),
            Some(done) if self.dry_run => format!("dry run: this would be {done}\n{table}"),
            Some(done) => format!("{done}:\n{table}"),
            None => table,
        }
    }
}
