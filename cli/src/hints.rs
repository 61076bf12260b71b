//! Corrects the hints for a mistyped command. They lead to the right noun, and never to a command that deletes.

use clap::CommandFactory;
use clap::error::{ContextKind, ContextValue};

use crate::Cli;

/// The names and aliases of commands that delete or end something. Somebody in a hurry follows a hint without thought.
const DELETING: [&str; 11] = [
    "cancel", "clean", "clear", "delete", "discard", "kill", "purge", "remove", "retire", "revoke",
    "rm",
];

/// What people type who know other storage tools: the noun (empty at the top), the words, and the command that they
/// mean. A word that says "delete" may lead to a command that deletes.
const GUESSES: &[(&str, &[&str], &str)] = &[
    ("", &["osd", "pvs", "device", "devices"], "drive list"),
    ("", &["backup", "backups"], "snapshot"),
    ("", &["df", "pool", "vgs", "storage-pool"], "capacity show"),
    ("", &["resource", "image", "trash"], "volume"),
    ("", &["lvs", "du"], "volume list"),
    ("", &["lvdisplay"], "volume show"),
    ("", &["lvcreate"], "volume create"),
    ("", &["lvextend", "lvresize"], "volume grow"),
    ("", &["destroy", "lvremove"], "volume delete"),
    ("", &["rollback"], "volume revert"),
    ("", &["send"], "snapshot export"),
    ("", &["receive", "recv"], "volume import"),
    ("", &["map"], "attach"),
    ("", &["unmap"], "detach"),
    ("", &["showmapped"], "status"),
    ("", &["log", "logs", "history"], "events"),
    ("", &["drain"], "host drain"),
    ("", &["cordon", "uncordon", "maintenance"], "host maintenance"),
    ("", &["init"], "cluster init"),
    ("", &["join"], "cluster join"),
    ("", &["retire"], "host retire"),
    ("cluster", &["status", "show", "info"], "status"),
    ("cluster", &["health"], "health"),
    ("cluster", &["list", "ls", "hosts", "nodes"], "host list"),
    ("cluster", &["create", "bootstrap"], "cluster init"),
    ("cluster", &["add"], "cluster join"),
    ("cluster", &["leave", "remove"], "host retire"),
    ("cluster", &["upgrade"], "upgrade status"),
    ("config", &["unset", "reset", "rm", "delete"], "config set KEY --unset"),
    ("host", &["add", "create", "join"], "cluster join"),
    ("host", &["remove", "rm", "delete", "lost"], "host retire"),
    ("host", &["cordon", "uncordon", "reboot", "stop"], "host maintenance"),
    ("host", &["evacuate"], "host drain"),
    ("host", &["drives", "disks"], "drive list"),
    ("drive", &["delete", "drain", "evacuate"], "drive remove"),
    ("drive", &["create"], "drive add"),
    ("drive", &["swap"], "drive replace"),
    ("node", &["add", "create", "join"], "cluster join"),
    ("node", &["cordon", "uncordon"], "node maintenance"),
    ("node", &["retire"], "host retire"),
    ("node", &["evacuate"], "node drain"),
    ("node", &["describe"], "node show"),
    ("snapshot", &["revert", "rollback"], "volume revert"),
    ("snapshot", &["clone"], "volume clone"),
    ("snapshot", &["destroy"], "snapshot delete"),
    ("snapshot", &["send"], "snapshot export"),
    ("snapshot", &["mount"], "mount"),
    ("volume", &["restore"], "snapshot restore"),
    ("volume", &["snapshot", "snap", "backup"], "snapshot create"),
    ("volume", &["attach", "map"], "attach"),
    ("volume", &["detach", "unmap"], "detach"),
    ("volume", &["mount"], "mount"),
    ("volume", &["umount", "unmount"], "umount"),
    ("volume", &["describe", "get"], "volume show"),
    ("volume", &["expand"], "volume grow"),
    ("volume", &["destroy"], "volume delete"),
    ("volume", &["copy", "cp"], "volume clone"),
    ("volume", &["set", "edit", "update"], "volume modify"),
];

/// The command that `kubectl`'s order of verb and noun means, as in `get nodes` or `delete host h3`.
fn with_noun_first(verb: &str, noun: &str) -> Option<String> {
    let top = Cli::command();
    let noun =
        [noun, noun.trim_end_matches('s')].into_iter().find_map(|it| top.find_subcommand(it))?;
    let name = noun.get_name();
    let verbs = match verb {
        "get" => &["list"][..],
        "describe" => &["show"],
        "delete" => &["delete", "remove"],
        _ => &[verb],
    };
    let own = verbs.iter().find_map(|verb| noun.find_subcommand(verb));
    let guessed = || GUESSES.iter().find(|(noun, words, _)| *noun == name && words.contains(&verb));
    own.map(|own| format!("{name} {}", own.get_name()))
        .or_else(|| guessed().map(|(.., meant)| (*meant).to_owned()))
}

/// `words` are the arguments of the process.
pub(crate) fn correct(mut error: clap::Error, words: &[String]) -> clap::Error {
    let Some(ContextValue::String(typed)) = error.get(ContextKind::InvalidSubcommand).cloned()
    else {
        return error;
    };
    // The usage line belongs to the command that did not recognise the word.
    let usage = error.get(ContextKind::Usage).map(ToString::to_string).unwrap_or_default();
    let is_under = |noun: &str| {
        usage.contains(&format!("{} [OPTIONS] <COMMAND>", format!("ashlar {noun}").trim_end()))
    };
    let is_of_volumes = is_under("")
        && Cli::command()
            .find_subcommand("volume")
            .is_some_and(|volume| volume.find_subcommand(&typed).is_some());
    let similar = error.remove(ContextKind::SuggestedSubcommand);
    let mut guesses = GUESSES.iter().filter(|(_, words, _)| words.contains(&typed.as_str()));
    let next_word = words.iter().skip_while(|word| **word != typed).nth(1).filter(|_| is_under(""));
    let meant = next_word.and_then(|noun| with_noun_first(&typed, noun)).or_else(|| {
        guesses.find(|(noun, ..)| is_under(noun)).map(|(.., meant)| (*meant).to_owned())
    });
    if let Some(meant) = meant {
        let tip = format!("use 'ashlar {meant}'").into();
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip]));
        return error;
    }
    let hints = match similar {
        // The verb is not mistyped, so it may be one that deletes.
        _ if is_of_volumes => vec![format!("volume {typed}")],
        Some(ContextValue::Strings(mut similar)) => {
            similar.retain(|name| !DELETING.contains(&name.as_str()));
            similar
        }
        _ => Vec::new(),
    };
    if !hints.is_empty() {
        error.insert(ContextKind::SuggestedSubcommand, ContextValue::Strings(hints));
    }
    error
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[test]
    fn every_guess_names_a_command_that_exists() {
        for (noun, words, meant) in GUESSES {
            let top = Cli::command();
            let mut names = meant.split(' ').take_while(|word| *word != "KEY");
            let found = names.try_fold(&top, |above, name| above.find_subcommand(name));
            assert!(found.is_some(), "there is no command {meant}");
            for word in *words {
                let line = format!("ashlar {noun} {word}");
                let error = Cli::try_parse_from(line.split_whitespace()).expect_err(&line);
                let said = correct(error, &[]).to_string();
                assert!(said.contains(&format!("use 'ashlar {meant}'")), "{line}: {said}");
            }
        }
    }

    #[test]
    fn a_verb_before_its_noun_leads_to_the_command_of_that_noun() {
        for (line, meant) in [
            ("delete node 3", "node remove"),
            ("delete host h3", "host retire"),
            ("get hosts", "host list"),
            ("describe volume db", "volume show"),
            ("create snapshot db", "snapshot create"),
            ("drain node 3", "node drain"),
        ] {
            let words =
                Vec::from_iter(["ashlar"].into_iter().chain(line.split(' ')).map(String::from));
            let said = correct(Cli::try_parse_from(&words).unwrap_err(), &words).to_string();
            assert!(said.contains(&format!("use 'ashlar {meant}'")), "{line}: {said}");
        }
    }
}
