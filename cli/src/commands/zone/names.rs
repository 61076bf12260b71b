//! `--zone` for every command that names an existing volume: the name becomes `zone/name`, which involves no other zone.

use ashlar_cli_base::completion;
use ashlar_cli_base::global::CommandSubject;
use ashlar_types::{VolumeId, ZoneId};
use clap::{Arg, ArgMatches, Command};

/// Commands get the option if they have an argument of this id.
const VOLUME: &str = "volume";
const VOLUME_ZONE: &str = "volume_zone";
/// Any worker serves these, but that of their own zone does not depend on the health of another.
const SNAPSHOT_ARGUMENTS: [&str; 3] = ["snapshot", "volumes", "of"];

/// Adds the option to all commands that need it and have none.
pub(crate) fn with_option(command: Command) -> Command {
    let has = |id: &str| command.get_arguments().any(|argument| argument.get_id() == id);
    let option = Arg::new(VOLUME_ZONE)
        .long("zone")
        .value_name("ZONE")
        .value_parser(|text: &str| text.parse::<ZoneId>().map(|zone| zone.to_string()))
        .add(completion::zones())
        .help("Zone of the volume, so that no other zone has to answer (default: $ASHLAR_ZONE, then `zone` in the settings)");
    let option = (has(VOLUME) && !has("zone")).then_some(option);
    command.args(option).mut_subcommands(with_option)
}

/// Makes the commands with that option read this volume, whatever was typed.
pub(crate) fn with_volume(command: Command, volume: &str) -> Command {
    let command = command.mut_subcommands(|inner| with_volume(inner, volume));
    if command.get_arguments().all(|argument| argument.get_id() != VOLUME_ZONE) {
        return command;
    }
    command.mut_args(|argument| {
        let volume = volume.to_owned();
        if argument.get_id() == VOLUME {
            argument.value_parser(move |_: &str| Ok::<_, String>(volume.clone()))
        } else {
            argument
        }
    })
}

/// The zone in the id or the qualified name of a volume or snapshot.
fn zone_in(name: &str) -> Option<String> {
    let of_volume = name.split('@').next()?.parse().ok().map(|id: VolumeId| id.zone.to_string());
    let of_snapshot = || Some(name.strip_prefix("snap-")?.split_once('-')?.0);
    of_volume.or_else(|| {
        name.split_once('/')
            .map(|(zone, _)| zone)
            .or_else(|| of_snapshot().filter(|_| name.len() > 40))
            .map(str::to_owned)
    })
}

/// What a command line is about, and its volume if a zone has to be put before it.
pub(crate) fn subject(
    matches: &ArgMatches,
    default_zone: impl FnOnce() -> Option<String>,
) -> (CommandSubject, Option<String>) {
    if let Some((_, inner)) = matches.subcommand() {
        return subject(inner, default_zone);
    }
    let text = |id| matches.try_get_one::<String>(id).ok().flatten().cloned();
    let (Some(volume), None) = (text(VOLUME), text("zone")) else {
        let zone = text("zone")
            .or_else(|| SNAPSHOT_ARGUMENTS.into_iter().find_map(|id| zone_in(&text(id)?)));
        return (zone.map_or(CommandSubject::Region, CommandSubject::Zone), None);
    };
    let own = zone_in(&volume);
    match text(VOLUME_ZONE).or_else(|| own.clone()).or_else(default_zone) {
        // If the option contradicts the id, no volume is found.
        Some(zone) => {
            let qualified = (own.as_ref() != Some(&zone)).then(|| format!("{zone}/{volume}"));
            (CommandSubject::Zone(zone), qualified)
        }
        None => (CommandSubject::Volume, None),
    }
}
