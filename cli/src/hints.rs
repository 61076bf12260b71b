//! Corrects the hints for a mistyped command. They lead to the right noun, and never to a command that deletes.

use clap::CommandFactory;
use clap::error::{ContextKind, ContextValue};

use crate::Cli;

/// The names and aliases of commands that delete or end something. Somebody in a hurry follows a hint without thought.
const DELETING: [&str; 11] = [
    "cancel", "clean", "clear", "delete", "discard", "kill", "purge", "remove", "retire", "revoke",
    "rm",
];

/// Verbs that people look for under another noun: that noun, the verb, and the command that they mean.
const ELSEWHERE: [(&str, &str, &str); 5] = [
    ("snapshot", "revert", "volume revert"),
    ("snapshot", "rollback", "volume revert"),
    ("snapshot", "clone", "volume clone"),
    ("volume", "restore", "snapshot restore"),
    ("volume", "snapshot", "snapshot create"),
];

pub(crate) fn correct(mut error: clap::Error) -> clap::Error {
    let Some(ContextValue::String(typed)) = error.get(ContextKind::InvalidSubcommand).cloned()
    else {
        return error;
    };
    // The usage line belongs to the command that did not recognise the word.
    let usage = error.get(ContextKind::Usage).map(ToString::to_string).unwrap_or_default();
    let is_under = |noun: &str| usage.contains(&format!("ashlar {noun} [OPTIONS] <COMMAND>"));
    let is_of_volumes = usage.contains("ashlar [OPTIONS] <COMMAND>")
        && Cli::command()
            .find_subcommand("volume")
            .is_some_and(|volume| volume.find_subcommand(&typed).is_some());
    let elsewhere = ELSEWHERE.iter().find(|(noun, verb, _)| *verb == typed && is_under(noun));
    let similar = error.remove(ContextKind::SuggestedSubcommand);
    let hints = match (elsewhere, similar) {
        (Some((.., meant)), _) => vec![(*meant).to_owned()],
        // The verb is not mistyped, so it may be one that deletes.
        _ if is_of_volumes => vec![format!("volume {typed}")],
        (None, Some(ContextValue::Strings(mut similar))) => {
            similar.retain(|name| !DELETING.contains(&name.as_str()));
            similar
        }
        (None, _) => Vec::new(),
    };
    if !hints.is_empty() {
        error.insert(ContextKind::SuggestedSubcommand, ContextValue::Strings(hints));
    }
    error
}
