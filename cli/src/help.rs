//! Arranges `--help`: commands by task, examples, and which of several similar commands to use.
//!
//! The description of a command or option stands at its definition.

use clap::Command;

/// Every visible command, in the order of `ashlar --help`.
const GROUPS: &[(&str, &str)] = &[
    ("Get started", "dev cluster completions man"),
    (
        "Use volumes",
        "volume snapshot group mount umount attach detach nbd standby csi docker-plugin",
    ),
    ("Watch and diagnose", "status health doctor incident events console metrics place support"),
    (
        "Operate zones",
        "host drive node controlplane zone config remirror operation network upgrade",
    ),
    ("Plan and limit", "capacity quota throttle limits"),
    ("Control access", "cert key audit"),
    ("Test and measure", "bench chaos sim"),
];

/// Commands that are easily confused. The help of each says in one line what all of them are for.
const CHOICES: &[&[(&str, &str)]] = &[
    &[
        ("status", "an overview"),
        ("health", "the zones' problems"),
        ("doctor", "this host and its configuration"),
    ],
    &[
        ("volume show", "settings"),
        ("volume health", "problems"),
        ("volume status", "where chunks are"),
    ],
    &[
        ("volume modify", "a volume's I/O"),
        ("quota", "a project's volumes"),
        ("throttle", "API calls or a node's rebuilds"),
        ("remirror limit", "a zone's rebuilds"),
        ("limits", "a report of use"),
    ],
    &[("snapshot restore", "a new volume from a snapshot"), ("volume revert", "the volume itself")],
    &[("mount", "a file system"), ("attach", "raw blocks")],
    &[
        ("cluster", "installing this host"),
        ("host", "a whole host"),
        ("drive", "one of its drives"),
        ("node", "a single storage process"),
        ("controlplane", "members"),
    ],
];

/// Each stands in the help of its command, and of those above it.
const EXAMPLES: &str = "\
dev --zones 1 --nodes 3
dev kill a-node-1
cluster init --store /srv/disk-1
cluster join TOKEN --store /srv/disk-1
cluster token --client
host list
host show h3
host maintenance h3 --for 2h
host retire h3 --dry-run
drive list --host h3
drive add nvme=/srv/disk-2
drive replace /srv/disk-2
volume create db --size 10GiB --wait
volume create db2 --zone b --from-snapshot db@friday
volume clone db db-test
volume revert db@before-upgrade
volume flatten vm1
volume list --zone a
volume show db
volume health db
volume status db
volume grow db +10GiB --wait
volume modify db --iops 3000 --bandwidth 125MiB
volume rename db db-old
volume export db db.img.zst
volume import db.img.zst --name db2
volume recycle-bin 7d --zone a
volume delete db
volume undelete db
snapshot create db --name friday
snapshot list db
snapshot show db@friday
snapshot restore db@friday db2
snapshot export db@latest db.img.zst --form zstd
snapshot delete db@friday
snapshot schedule set nightly db --every 1d --keep 14
snapshot schedule set recent db --local --every 6h --at 02:30 --keep 3
snapshot schedule set all --all-volumes --every 1m --keep 60 --thin 1h:48,1d:30
group set pg tables wal --share-nodes
group health pg
group restore pg@2027-01-01T14:32 --suffix -restored
mount db /srv/db --mkfs ext4
mount db /srv/db --at-boot
umount /srv/db
attach db
attach db@before-upgrade --read-only
attach vm --vhost-user /run/vm.sock
detach db
nbd --listen 127.0.0.1:10809
standby db --mount /srv/db --mkfs ext4 -- my-server /srv/db
standby db --switch-to b
status -o json
health --zone a
health mute ZONE_NODES_UP --for 4h
doctor --config /etc/ashlar/node.toml
incident list
events --follow
events --since 2h
console --for 1h
place explain db 7
support dump
node list --zone a
node ok-to-stop node-2 node-5
node maintenance node-2 --for 2h
node drain node-2 --wait
node remove node-2
controlplane members --zone a
controlplane backup zone-a.backup
zone list
zone place shop --cell a2
zone remove c --dry-run
config list
config set snapshots.repository /srv/snapshots
config set node.http_listen :7080
remirror list
remirror limit --copy-rate 200MiB
operation list --dead-letters
network check --zone a --without-primary node-1,node-2
network change --apply ./new-routes --undo ./old-routes
upgrade status
upgrade finalize --zone a
capacity show
capacity reserve shop --iops 20000 --size 500GiB --for 3d
capacity whatif --lose 2
quota set shop --volumes 20 --size 2TiB
throttle set --api CreateVolume --rate 5 --for 30m
throttle clear api=CreateVolume
limits report
cert issue operator/ada ./ada --for 30d
cert revoke operator/ada
key check
key rotate --prepare
audit operator/ada
bench scratch --overwrite
chaos run kill-primary --report run.html
chaos drill kill-primary --nodes node-1,node-2 --volumes demo --minutes 5 --dry-run
sim replay 7";

/// Adds all of that to the root command.
pub(crate) fn arrange(root: Command) -> Command {
    let (header, literal) = (*root.get_styles().get_header(), *root.get_styles().get_literal());
    let width = root.get_subcommands().map(|one| one.get_name().len()).max().unwrap_or(0);
    // Clap has no headings for commands.
    let mut page = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    for (task, names) in GROUPS {
        page += &format!("\n{header}{task}:{header:#}\n");
        for command in names.split(' ').filter_map(|name| root.find_subcommand(name)) {
            let (name, about) = (command.get_name(), command.get_about().unwrap_or_default());
            page += &format!("  {literal}{name:width$}{literal:#}  {about}\n");
        }
    }
    page += "\n`ashlar help COMMAND` shows options and examples.\n";
    page += &format!("\n{header}Global options:{header:#}\n{{options}}{{after-help}}");
    root.help_template(page)
        .mut_args(|option| option.help_heading("Global options"))
        .mut_subcommands(|command| annotate(command, ""))
}

fn is_within(line: &str, path: &str) -> bool {
    line.strip_prefix(path).is_some_and(|rest| rest.is_empty() || rest.starts_with(' '))
}

fn annotate(command: Command, parent: &str) -> Command {
    let path = format!("{parent}{}", command.get_name());
    let command = command.mut_subcommands(|inner| annotate(inner, &format!("{path} ")));
    let header = command.get_styles().get_header();
    let examples = EXAMPLES.lines().filter(|line| is_within(line, &path));
    let examples: String = examples.map(|line| format!("\n  ashlar {line}")).collect();
    let examples = (!examples.is_empty()).then(|| format!("{header}Examples:{header:#}{examples}"));
    let parts: Vec<String> = choice(&path).into_iter().chain(examples).collect();
    if parts.is_empty() { command } else { command.after_help(parts.join("\n\n")) }
}

fn choice(path: &str) -> Option<String> {
    let similar = CHOICES.iter().find(|all| all.iter().any(|(one, _)| is_within(path, one)))?;
    let uses: Vec<_> = similar.iter().map(|(one, task)| format!("`{one}` for {task}")).collect();
    Some(format!("Use {}.", uses.join(", ")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands;

    fn help(path: &str) -> String {
        let line = format!("ashlar {path} --help");
        commands().try_get_matches_from(line.split_whitespace()).unwrap_err().to_string()
    }

    #[test]
    fn every_command_is_in_one_group() {
        let (root, page) = (commands(), help(""));
        let visible = root.get_subcommands().filter(|command| !command.is_hide_set());
        let mut visible: Vec<_> = visible.map(Command::get_name).collect();
        let mut grouped: Vec<_> = GROUPS.iter().flat_map(|(_, names)| names.split(' ')).collect();
        visible.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, visible);
        assert!(
            page.contains("\nUse volumes:\n  volume ") && page.contains("Exit codes:"),
            "{page}"
        );
    }

    #[test]
    fn the_first_page_is_no_longer_than_that_of_release_0_1_4() {
        assert!(help("").lines().count() <= 115, "{}", help(""));
    }

    #[test]
    fn every_example_parses_and_is_shown() {
        for example in EXAMPLES.lines() {
            let line = format!("ashlar {example}");
            let read = commands().try_get_matches_from(line.split(' '));
            let read = read.unwrap_or_else(|error| panic!("{line}: {error}"));
            assert!(help(read.subcommand_name().unwrap()).contains(&line), "{line}");
        }
    }

    #[test]
    fn similar_commands_say_which_to_use() {
        for (path, _) in CHOICES.concat() {
            assert!(help(path).contains(&choice(path).unwrap()), "{path}");
        }
    }

    #[test]
    fn global_options_stand_apart() {
        let page = help("volume create");
        let (own, global) = page.split_once("\nGlobal options:\n").unwrap();
        assert!(own.contains("--size <") && !own.contains("--endpoint <"), "{page}");
        assert!(global.contains("--endpoint <") && global.contains("--tls-dir <"), "{page}");
    }
}
