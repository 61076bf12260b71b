//! `docs/configuration.md`: every key of the files that Ashlar reads.
//!
//! Nodes and members list their keys next to the code that reads them; the command line's keys are here. Tests check
//! each list against the file's real keys and defaults.

use ashlar_types::setting::Setting;

use super::add;
use crate::settings;

const OPENING: &str = "\
# Configuration

Made from the program's own lists by `cargo xtask reference`; not written by hand. [install.md](install.md) has a
complete example.

Files are TOML, in UTF-8 or UTF-16, with any line ends; keys are in lower case. They are read at the start of a process,
so restart it after a change. Unknown and missing keys are refused all at once, a wrong value by name;
`ashlar doctor --config FILE` looks for more.
";

/// Environment variables that have no command-line option; `docs/cli.md` lists the others.
const VARIABLES: &[(&str, &str)] = &[
    ("ASHLAR_LOG", "What is logged: `error`, `warn`, `info`, `debug` or `trace`."),
    ("ASHLAR_CONFIG", "Another place for the file of commands. Empty: none is read."),
    ("NO_COLOR", "If it is set, output has no colours."),
];

/// The whole page.
pub(super) fn page() -> String {
    let mut text = OPENING.to_owned();
    let files = [
        (
            "A node",
            "The file that `ashlar node run --config FILE` names.",
            ashlar_node::config::SETTINGS,
        ),
        (
            "A member of the control plane",
            "The file that `ashlar controlplane run --config FILE` names. A dot stands for a table: \
             `timing.raft_heartbeat_millis` is the key `raft_heartbeat_millis` below `[timing]`.",
            ashlar_controlplane::config::SETTINGS,
        ),
        (
            "Commands and clients",
            "`~/.config/ashlar/config.toml`, or else `/etc/ashlar/config.toml`.",
            settings::SETTINGS,
        ),
    ];
    for (title, about, settings) in files {
        add(&mut text, format_args!("\n## {title}\n\n{about}\n\n"));
        text.push_str("| key | default | unit | accepted | meaning |\n|---|---|---|---|---|\n");
        for setting in settings {
            let Setting { key, default, unit, bounds, meaning } = setting;
            let default = default.map_or("required".to_owned(), |value| format!("`{value}`"));
            add(
                &mut text,
                format_args!("| `{key}` | {default} | {unit} | {bounds} | {meaning} |\n"),
            );
        }
    }
    text.push_str("\n## Environment\n\n| variable | meaning |\n|---|---|\n");
    for (name, meaning) in VARIABLES {
        add(&mut text, format_args!("| `{name}` | {meaning} |\n"));
    }
    text
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::settings::Settings;

    const NODE: &str = r#"
        zone = "a"
        node = 1
        data_dir = "/n"
        primary_address = "127.0.0.1:1"
        replication_address = "127.0.0.2:1"
        control = ["127.0.0.1:2"]
        capacity_bytes = 67108864
    "#;
    const MEMBER: &str = r#"
        zone = "a"
        member = 1
        data_dir = "/m"
        listen = "127.0.0.1:2"
    "#;

    /// The valid keys of a file, extracted from the error for an unknown key.
    fn keys<T: serde::de::DeserializeOwned>(table: &str) -> BTreeSet<String> {
        let (head, prefix) = match table {
            "" => (String::new(), String::new()),
            table => (format!("[{table}]\n"), format!("{table}.")),
        };
        let Err(error) = toml::from_str::<T>(&format!("{head}no_such_key = 1")) else {
            panic!("an unknown key is accepted");
        };
        let said = error.message().to_owned();
        let (_, known) = said.split_once("expected").unwrap();
        known.split('`').skip(1).step_by(2).map(|key| format!("{prefix}{key}")).collect()
    }

    fn listed(settings: &[Setting]) -> BTreeSet<String> {
        settings.iter().map(|setting| setting.key.to_owned()).collect()
    }

    /// A file with every default written out.
    fn with_defaults(file: &str, settings: &[Setting]) -> String {
        let line = |setting: &Setting| Some(format!("{} = {}\n", setting.key, setting.default?));
        format!("{file}\n{}", settings.iter().filter_map(line).collect::<String>())
    }

    #[test]
    fn every_key_is_on_the_page() {
        let mut member = keys::<ashlar_controlplane::MemberSettings>("");
        for table in ["timing", "placement"] {
            assert!(member.remove(table), "{table}");
            member.extend(keys::<ashlar_controlplane::MemberSettings>(table));
        }
        assert_eq!(listed(ashlar_controlplane::config::SETTINGS), member);
        assert_eq!(listed(settings::SETTINGS), keys::<Settings>(""));
        let page = page();
        for setting in
            [ashlar_node::config::SETTINGS, ashlar_controlplane::config::SETTINGS].concat()
        {
            assert!(page.contains(&format!("| `{}` | ", setting.key)), "{setting:?}");
        }
    }

    #[test]
    fn defaults_are_what_holds_without_the_key() {
        let node: ashlar_node::NodeSettings = NODE.parse().unwrap();
        let explicit = with_defaults(NODE, ashlar_node::config::SETTINGS);
        assert_eq!(explicit.parse::<ashlar_node::NodeSettings>().unwrap(), node, "{explicit}");
        let member: ashlar_controlplane::MemberSettings = toml::from_str(MEMBER).unwrap();
        let explicit = with_defaults(MEMBER, ashlar_controlplane::config::SETTINGS);
        let explicit: ashlar_controlplane::MemberSettings = toml::from_str(&explicit).unwrap();
        assert_eq!(explicit, member);
    }
}
