//! What every command prints, in every format, compared with the files in `tests/recorded/`.
//!
//! Ids, addresses, folders and numbers that differ from run to run are replaced by fixed words. A read is repeated
//! until it prints what is recorded: on a loaded machine a node may be silent for a moment.
//! `ASHLAR_RECORD=1 cargo test -p ashlar-tests --test live recorded::` rewrites the files.
#![allow(clippy::unwrap_used, reason = "tests panic on failure")]

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::{Duration, Instant};
use std::{fs, thread};

use ashlar_tests::cluster::Cluster;
use ashlar_tests::{binary, wait};

/// How long a read may take to print what is recorded.
const SETTLED_WITHIN: Duration = Duration::from_secs(60);
const FORMATS: [&str; 3] = ["table", "json", "yaml"];

/// Numbers that are the same in every run, by the key that precedes them.
const FIXED_NUMBERS: &[&str] = &[
    "size_bytes",
    "growing_to_bytes",
    "iops_max",
    "bytes_per_second_max",
    "chunk_bytes",
    "copies_wanted",
    "copies_min",
    "chunks_added",
    "error_after_millis",
    "exit_code",
];

/// Lists that depend on the progress of a newly started daemon.
const VARYING_LISTS: &[&str] = &["nodes_up", "nodes_down", "stuck_chunks"];

/// Commands whose output is not a zone's reply, and what tests them instead.
const ELSEWHERE: &[(&str, &str)] = &[
    ("dev", "tests/tests/dev.rs"),
    ("dev stop", "tests/tests/dev.rs"),
    ("dev kill", "tests/tests/dev.rs"),
    ("dev start", "tests/tests/dev.rs"),
    ("dev compose", "tests/tests/whole_host/compose.rs"),
    ("dev unmount", "tests/tests/chaos.rs"),
    ("cluster init", "tests/tests/whole_host/install.rs"),
    ("cluster join", "tests/tests/whole_host/install.rs"),
    ("drive add", "tests/tests/whole_host/install/drives.rs"),
    ("drive remove", "tests/tests/whole_host/install/drives.rs"),
    ("drive replace", "tests/tests/whole_host/install/drives.rs"),
    ("cluster refresh", "tests/tests/whole_host/install.rs"),
    ("capacity show", "tests/tests/capacity.rs"),
    ("capacity reserve", "tests/tests/capacity.rs"),
    ("capacity list", "tests/tests/capacity.rs"),
    ("capacity reset", "tests/tests/capacity.rs"),
    ("capacity usage", "tests/tests/capacity.rs"),
    ("capacity estimate", "tests/tests/capacity.rs"),
    ("capacity whatif", "tests/tests/capacity.rs"),
    ("capacity overcommit", "tests/tests/overcommit.rs"),
    ("capacity require", "tests/tests/capacity.rs"),
    ("quota set", "tests/tests/capacity.rs"),
    ("quota list", "tests/tests/capacity.rs"),
    ("quota clear", "tests/tests/capacity.rs"),
    ("limits report", "tests/tests/capacity.rs"),
    ("network check", "tests/tests/capacity.rs"),
    ("standby", "tests/tests/whole_host/regional.rs"),
    ("key check", "tests/tests/security/encryption.rs"),
    ("key rotate", "tests/tests/security/encryption.rs"),
    ("csi", "tests/tests/containers.rs"),
    ("docker-plugin", "tests/tests/containers.rs"),
    ("cluster token", "tests/tests/whole_host/install.rs"),
    ("drive list", "tests/tests/whole_host/install/hosts.rs"),
    ("host list", "tests/tests/whole_host/install/hosts.rs"),
    ("host show", "tests/tests/whole_host/install/hosts.rs"),
    ("host ok-to-stop", "tests/tests/whole_host/install/hosts.rs"),
    ("host maintenance", "tests/tests/whole_host/install/hosts.rs"),
    ("host retire", "tests/tests/whole_host/install/hosts.rs"),
    ("host drain", "tests/tests/whole_product/volumes.rs"),
    ("cluster secure", "tests/tests/whole_host/install.rs"),
    ("cert issue", "tests/tests/security.rs"),
    ("cert list", "tests/tests/whole_host/install.rs"),
    ("cert revoke", "tests/tests/security.rs"),
    ("cert renew", "tests/tests/whole_host/install.rs"),
    ("cert rotate", "tests/tests/security/certificates.rs"),
    ("zone remove", "tests/tests/security/certificates.rs"),
    ("config get", "tests/tests/settings.rs"),
    ("config set", "tests/tests/settings.rs"),
    ("config list", "tests/tests/settings.rs"),
    ("config history", "tests/tests/settings.rs"),
    ("audit", "tests/tests/security.rs"),
    ("console", "tests/tests/security/roles.rs"),
    ("support dump", "tests/tests/maintenance.rs"),
    ("node ok-to-stop", "tests/tests/maintenance.rs"),
    ("node maintenance", "tests/tests/maintenance.rs"),
    ("controlplane backup", "tests/tests/maintenance.rs"),
    ("controlplane restore", "tests/tests/maintenance.rs"),
    ("controlplane resume", "tests/tests/rescue/old_records.rs"),
    ("volume adopt", "tests/tests/rescue/old_records.rs"),
    ("controlplane move", "tests/tests/maintenance.rs"),
    ("doctor", "tests/tests/doctor.rs: it depends on the host"),
    ("nbd", "tests/tests/exports.rs: it serves until it is ended"),
    ("node run", "a daemon"),
    ("node remove", "tests/tests/removed_node.rs: the node must be shut down"),
    ("upgrade status", "tests/tests/upgrade.rs: it shows the commit"),
    ("upgrade finalize", "tests/tests/upgrade.rs: it needs a zone of an earlier release"),
    ("events", "tests/tests/watch.rs: it depends on what has happened"),
    ("health mute", "tests/tests/monitoring.rs"),
    ("health unmute", "tests/tests/monitoring.rs"),
    ("volume health", "tests/tests/monitoring.rs"),
    ("metrics", "tests/tests/monitoring/prometheus.rs"),
    ("remirror budget", "tests/tests/remirror.rs: it depends on what was lost before"),
    ("remirror limit", "tests/tests/remirror.rs: it changes what the zone does"),
    ("throttle set", "tests/tests/throttles.rs"),
    ("throttle list", "tests/tests/throttles.rs"),
    ("throttle clear", "tests/tests/throttles.rs"),
    ("zone load", "tests/tests/throttles.rs"),
    ("zone isolate", "tests/tests/throttles.rs"),
    ("zone rejoin", "tests/tests/throttles.rs"),
    ("controlplane transfer", "tests/tests/throttles.rs"),
    ("node reuse", "tests/tests/remirror.rs: the node must have failed"),
    ("controlplane run", "a daemon"),
    ("controlplane rescue", "tests/tests/rescue.rs: it works on a member's folder"),
    ("volume clone", "tests/tests/snapshots.rs"),
    ("volume revert", "tests/tests/layers.rs"),
    ("volume flatten", "tests/tests/layers.rs"),
    ("snapshot create", "tests/tests/snapshots.rs"),
    ("snapshot list", "tests/tests/snapshots.rs"),
    ("snapshot restore", "tests/tests/snapshots/kinds.rs"),
    ("snapshot delete", "tests/tests/snapshots.rs"),
    ("snapshot undelete", "tests/tests/snapshots.rs"),
    ("snapshot diff", "tests/tests/snapshots.rs"),
    ("snapshot verify", "tests/tests/snapshots.rs"),
    ("snapshot export", "tests/tests/snapshots.rs"),
    ("snapshot schedule set", "tests/tests/snapshots.rs"),
    ("snapshot schedule list", "tests/tests/snapshots.rs"),
    ("snapshot schedule delete", "tests/tests/snapshots.rs"),
    ("snapshot show", "tests/tests/snapshots/bad_days.rs"),
    ("snapshot copy", "tests/tests/snapshots/s3.rs"),
    ("snapshot accept-repository", "tests/tests/snapshots/identity.rs"),
    ("operation discard", "tests/tests/snapshots/bad_days.rs"),
    ("operation list", "tests/tests/operations.rs"),
    ("operation show", "tests/tests/operations.rs"),
    ("operation graph", "tests/tests/operations.rs"),
    ("operation cancel", "tests/tests/operations.rs"),
    ("operation redrive", "tests/tests/operations.rs"),
    ("volume rename", "tests/tests/snapshots/renames.rs"),
    ("volume undelete", "tests/tests/operations.rs"),
    ("volume purge", "tests/tests/operations.rs"),
    ("volume recycle-bin", "tests/tests/operations.rs"),
    ("group set", "tests/tests/incidents.rs"),
    ("group list", "tests/tests/incidents.rs"),
    ("group health", "tests/tests/incidents.rs"),
    ("group snapshot", "tests/tests/incidents.rs"),
    ("group restore", "tests/tests/incidents.rs"),
    ("group delete", "tests/tests/incidents.rs"),
    ("incident list", "tests/tests/incidents.rs"),
    ("incident show", "tests/tests/incidents.rs"),
    ("incident notice", "tests/tests/incidents.rs"),
    ("network change", "tests/tests/whole_host/install/planned.rs"),
    ("health release", "tests/tests/poison.rs"),
    ("zone place", "tests/tests/cells.rs"),
    ("sim run", "tools/sim/tests"),
    ("sim sweep", "tools/sim/tests"),
    ("sim april-2011", "tools/sim/tests"),
    ("sim scenarios", "tools/sim/tests"),
    ("sim replay", "tools/sim/tests"),
    ("bench control", "tests/tests/floods.rs"),
    ("chaos list", "tests/tests/chaos.rs"),
    ("chaos run", "tests/tests/chaos.rs"),
    ("chaos drill", "tests/tests/drills.rs"),
    ("chaos soak", "tests/tests/chaos.rs"),
    ("chaos replay", "tests/tests/chaos.rs"),
    ("chaos clean", "tests/tests/chaos.rs"),
    ("completions", "tests/tests/command_line.rs"),
    ("man", "tests/tests/command_line.rs"),
];

/// What is run, in this order, once for each format: `{f}` is the format, `{dir}` a folder.
const COMMANDS: &[&str] = &[
    "status",
    "health",
    "zone list",
    "volume create new-{f} --size 64MiB --dry-run",
    "volume create new-{f} --size 64MiB --wait --error-after 30s",
    "volume create new-{f} --size 64MiB",
    "volume list",
    "volume list --filter name=new-{f}",
    "volume list --filter colour=blue",
    "volume show new-{f}",
    "volume show nothing",
    "volume status new-{f}",
    "volume grow new-{f} 96MiB --dry-run",
    "volume grow new-{f} 96MiB --wait",
    "volume modify new-{f} --iops 500 --bandwidth 20MiB --dry-run",
    "volume modify new-{f} --iops 5",
    "volume salvage new-{f} --dry-run",
    "place explain --size 64MiB",
    "place explain new-{f} 7",
    "remirror list",
    "remirror show new-{f}",
    "volume export new-{f} {dir}/{f}.img",
    "volume import {dir}/{f}.img --name copy-{f}",
    "attach new-{f} --no-fuse --dry-run",
    "attach new-{f} --no-fuse",
    "detach new-{f} --dry-run",
    "detach new-{f}",
    "detach new-{f}",
    "mount nothing {dir}",
    "umount {dir}",
    "volume delete new-{f} --dry-run",
    "volume delete new-{f} --wait",
    "volume delete copy-{f} --wait",
    "node list",
    "node show node-1",
    "node show node-9",
    "node drain node-1 --dry-run",
    "controlplane members",
    "controlplane add 127.0.0.1:9 --dry-run",
    "controlplane remove 1 --dry-run",
];

/// Whether it may be run repeatedly.
fn reads(command: &str) -> bool {
    let changes = ["create", "grow", "delete", "import", "export", "attach", "detach"];
    command.contains("--dry-run") || !command.split(' ').any(|word| changes.contains(&word))
}

/// A command's name: its words up to the first that is not a subcommand.
fn name(command: &str, known: &BTreeSet<String>) -> String {
    let words: Vec<&str> = command.split(' ').collect();
    let names = (1..=words.len())
        .rev()
        .map(|count| words.iter().take(count).copied().collect::<Vec<_>>().join(" "));
    names.into_iter().find(|name| known.contains(name)).unwrap()
}

/// Every command that does something, as listed in the reference.
fn all_commands() -> BTreeSet<String> {
    let text = fs::read_to_string(binary::repository().join("docs/reference/cli.md")).unwrap();
    let heads = text.lines().filter_map(|line| line.strip_prefix("## ashlar "));
    let all: BTreeSet<String> = heads.map(str::to_owned).collect();
    let is_group = |name: &String| {
        !["dev", "health"].contains(&name.as_str())
            && all.iter().any(|other| other.starts_with(&format!("{name} ")))
    };
    all.iter().filter(|name| !is_group(name)).cloned().collect()
}

/// A text with its run-dependent parts replaced.
fn fixed_word(word: &str, keeps_numbers: bool) -> String {
    let mut out = String::new();
    let mut rest = word;
    while let Some(first) = rest.chars().next() {
        let run = |is: fn(&char) -> bool| rest.chars().take_while(is).count();
        let (hex, digits) = (run(char::is_ascii_hexdigit), run(char::is_ascii_digit));
        let in_word = out.chars().last().is_some_and(|before| before.is_ascii_alphanumeric());
        let taken = if !in_word && hex >= 8 && (digits < hex || out.ends_with("req-")) {
            out.push_str("HEX");
            hex
        } else if !in_word && digits > 0 && !keeps_numbers {
            out.push('N');
            digits
        } else {
            out.push(first);
            first.len_utf8()
        };
        rest = &rest[taken..];
    }
    // An address has four numbers and a port. A store's size is irrelevant to the output format. On a slow host,
    // volumes are older.
    let mut out = out.replace("N.N.N.N:N", "ADDRESS").replace("N min", "N s");
    for unit in ["KiB", "MiB", "GiB", "TiB", "B"] {
        out = out.replace(&format!("N.N {unit}"), "SIZE").replace(&format!("N {unit}"), "SIZE");
    }
    out
}

/// A line with its run-dependent parts replaced, and minimal spacing between columns.
fn fixed_line(line: &str, format: &str, host: &str) -> String {
    let key = line.trim().trim_start_matches("- ").split(':').next().unwrap_or_default();
    let keeps_numbers = format != "table" && FIXED_NUMBERS.contains(&key.trim_matches('"'));
    let indent = line.len() - line.trim_start().len();
    let words: Vec<String> = line
        .split("  ")
        .map(str::trim)
        .filter(|cell| !cell.is_empty())
        .map(|cell| if cell == host { "HOST".to_owned() } else { fixed_word(cell, keeps_numbers) })
        .collect();
    format!("{}{}", " ".repeat(indent), words.join("  "))
}

fn fixed(text: &str, format: &str, dir: &str, cluster: &Cluster) -> String {
    let host = fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    let host = host.trim();
    let text = text
        .replace(dir, "DIR")
        .replace(&cluster.folder().display().to_string(), "CLUSTER")
        .replace(&format!("client_name\": \"{host}\""), "client_name\": \"HOST\"")
        .replace(&format!("client_name: {host}"), "client_name: HOST")
        // The client may or may not have been heard from since it attached.
        .replace("heard_millis_ago\": null", "heard_millis_ago\": 0")
        .replace("heard_millis_ago: null", "heard_millis_ago: 0");
    let mut lines = text.lines().peekable();
    let mut out = String::new();
    while let Some(line) = lines.next() {
        let varies = VARYING_LISTS.iter().any(|key| line.trim().trim_matches('"').starts_with(key));
        if !varies {
            out += &(fixed_line(line, format, host) + "\n");
            continue;
        }
        let indent = |line: &str| line.len() - line.trim_start().len();
        out += &format!("{}LIST\n", " ".repeat(indent(line)));
        let is_item = |next: &&str| {
            indent(next) > indent(line) || next.trim().starts_with("- ") || next.trim() == "],"
        };
        while lines.next_if(|next| !line.ends_with("[],") && is_item(next)).is_some() {}
    }
    out
}

struct Recorder<'a> {
    cluster: &'a Cluster,
    dir: String,
}

impl Recorder<'_> {
    /// The command and what it printed, as it is recorded.
    fn run(&self, command: &str, format: &str) -> String {
        let filled = command.replace("{f}", format).replace("{dir}", &self.dir);
        let mut arguments: Vec<&str> = filled.split(' ').collect();
        // A change is made once, however long a loaded machine takes.
        arguments.extend(["--timeout", "60", "-o", format]);
        let (code, output, error) = self.cluster.ashlar(&arguments);
        let fixed = |text: &str| fixed(text, format, &self.dir, self.cluster);
        let shown = command.replace("{f}", format).replace("{dir}", "DIR");
        let mut block = format!("$ ashlar {shown} -o {format}\n{}", fixed(&output));
        if !error.is_empty() {
            block += &format!("standard error:\n{}", fixed(&error));
        }
        if code != 0 {
            block += &format!("exit code {code}\n");
        }
        block + "\n"
    }
}

#[test]
fn every_command_prints_what_is_recorded_in_every_format() {
    let known = all_commands();
    let here: BTreeSet<String> = COMMANDS.iter().map(|command| name(command, &known)).collect();
    let elsewhere = ELSEWHERE.iter().map(|(name, _)| (*name).to_owned());
    let looked_at: BTreeSet<String> = here.iter().cloned().chain(elsewhere).collect();
    assert_eq!(looked_at, known, "each command is run here, or named with who looks at it");

    let mut cluster = Cluster::start(&["--no-mount", "--members", "1", "--nodes", "3"]);
    cluster.wait_whole(SETTLED_WITHIN);
    wait::until("every store to be scrubbed once", SETTLED_WITHIN, || {
        let status = cluster.status()?;
        let nodes = status["nodes"].as_array()?.iter();
        let mut stores = nodes.flat_map(|node| node["stores"].as_array().into_iter().flatten());
        stores.all(|store| store["scrub_cycles"].as_u64() > Some(0)).then_some(())
    });
    let dir = tempfile::tempdir().unwrap();
    let recorder = Recorder { cluster: &cluster, dir: dir.path().display().to_string() };
    let place = binary::repository().join("tests/recorded");
    let file = |name: &str| -> PathBuf { place.join(format!("{}.txt", name.replace(' ', "-"))) };
    let records = std::env::var_os("ASHLAR_RECORD").is_some();
    let wanted = |name: &str| fs::read_to_string(file(name)).unwrap_or_default();
    let mut printed: BTreeMap<String, String> = BTreeMap::new();
    let mut wrong = Vec::new();
    for format in FORMATS {
        for command in COMMANDS {
            let name = name(command, &known);
            let recorded = wanted(&name);
            let deadline = Instant::now() + SETTLED_WITHIN;
            let mut block = recorder.run(command, format);
            while !records && reads(command) && !recorded.contains(&block) {
                if Instant::now() > deadline {
                    break;
                }
                thread::sleep(Duration::from_millis(200));
                block = recorder.run(command, format);
            }
            if !records && !recorded.contains(&block) {
                wrong.push(format!("{}:\n{block}", file(&name).display()));
            }
            *printed.entry(name).or_default() += &block;
        }
    }
    if records {
        fs::create_dir_all(&place).unwrap();
        for (name, text) in &printed {
            fs::write(file(name), text).unwrap();
        }
    }
    assert!(wrong.is_empty(), "not as it is recorded:\n{}", wrong.join("\n"));
    cluster.stop();
}
