//! The tutorials, followed word by word: their commands in their order, and what they print.
#![allow(
    clippy::unwrap_used,
    clippy::panic,
    clippy::print_stderr,
    reason = "tests panic on failure and print diagnostics"
)]

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use ashlar_tests::cluster::Cluster;
use ashlar_tests::{binary, needs};

/// How long a step may take to produce the output on the page.
const SETTLED_WITHIN: Duration = Duration::from_secs(60);
/// Commands that only read. On a loaded machine a node, or a whole zone, is silent for a moment, and they report that.
const READS: [&str; 3] = ["ashlar health", "ashlar zone list", "ashlar volume status"];
/// The exit code of a command whose zone did not answer: it may be repeated.
const UNAVAILABLE: i32 = 6;
/// Commands time out after ten seconds, which suits people; a loaded machine may need more.
const PATIENT: &str = "ashlar() { command ashlar --timeout 60 \"$@\"; }";

/// A command of the page, and the lines below it.
#[derive(Debug, Default, PartialEq)]
struct Step {
    command: String,
    wanted: Vec<String>,
}

/// The steps of all blocks that are marked as `console`.
fn steps(page: &str) -> Vec<Step> {
    let mut steps: Vec<Step> = Vec::new();
    let blocks = page.split("```console\n").skip(1).filter_map(|rest| rest.split("```").next());
    for line in blocks.flat_map(str::lines) {
        match (line.strip_prefix("$ "), steps.last_mut()) {
            (Some(command), _) => {
                steps.push(Step { command: command.to_owned(), wanted: Vec::new() });
            }
            (None, Some(step)) => step.wanted.push(line.to_owned()),
            (None, None) => panic!("a block begins with what a command prints: {line}"),
        }
    }
    steps
}

/// Whether `text` is `wanted`, in which `...` stands for anything. Columns may be wider or narrower.
fn is_like(text: &str, wanted: &str) -> bool {
    let one_space = |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ");
    let (text, wanted) = (one_space(text), one_space(wanted));
    let mut pieces = wanted.split("...");
    let first = pieces.next().unwrap_or_default();
    let Some(mut rest) = text.strip_prefix(first) else { return false };
    let pieces: Vec<&str> = pieces.collect();
    let Some((last, middle)) = pieces.split_last() else { return rest.is_empty() };
    for piece in middle {
        let Some(at) = rest.find(piece) else { return false };
        rest = rest.get(at + piece.len()..).unwrap_or_default();
    }
    rest.ends_with(last)
}

/// Whether the lines are the wanted ones, of which `...` alone stands for any number.
fn are_like(lines: &[&str], wanted: &[String]) -> bool {
    match wanted.split_first() {
        None => lines.is_empty(),
        Some((any, after)) if any == "..." => {
            (0..=lines.len()).any(|from| are_like(lines.get(from..).unwrap_or_default(), after))
        }
        Some((line, after)) => lines
            .split_first()
            .is_some_and(|(first, rest)| is_like(first, line) && are_like(rest, after)),
    }
}

#[test]
fn what_the_page_may_leave_open_is_all_that_may_differ() {
    let wanted = ["A  ...".to_owned(), "...".to_owned(), "x ... z".to_owned()];
    assert!(are_like(&["A B", "more", "x y z"], &wanted));
    assert!(are_like(&["A   B", "x y  z"], &wanted));
    assert!(!are_like(&["A B", "x y"], &wanted));
    assert!(!are_like(&["B B", "x y z"], &wanted));
    assert!(!are_like(&["A B", "x y z", "more"], &wanted));
    let page = "```text\n$ no\n```\n```console\n$ one\nsays\n$ two\n```\n";
    let step = |command: &str, wanted: &[&str]| Step {
        command: command.to_owned(),
        wanted: wanted.iter().map(|line| (*line).to_owned()).collect(),
    };
    assert_eq!(steps(page), [step("one", &["says"]), step("two", &[])]);
}

/// What is wrong with a step, and whether a retry may succeed.
struct Wrong {
    what: String,
    may_settle: bool,
}

fn follow(step: &Step, cluster: &Cluster, folder: &Path) -> Result<(), Wrong> {
    eprintln!("$ {}", step.command);
    let path = std::env::var("PATH").unwrap_or_default();
    let binaries = binary::ashlar().parent().unwrap().display().to_string();
    let output = Command::new("bash")
        .args(["-c", &format!("{PATIENT}\n{}", step.command)])
        .current_dir(folder)
        .env("PATH", format!("{binaries}:{path}"))
        .env("ASHLAR_DEV_DIR", cluster.folder())
        .env("NO_COLOR", "1")
        .output()
        .unwrap();
    let said = String::from_utf8_lossy(&output.stdout).into_owned();
    let reads = READS.iter().any(|read| step.command.starts_with(*read));
    if !output.status.success() {
        let error = String::from_utf8_lossy(&output.stderr);
        let what = format!("{}: {error}\n{said}", step.command);
        return Err(Wrong { what, may_settle: reads || output.status.code() == Some(UNAVAILABLE) });
    }
    let lines: Vec<&str> = said.lines().collect();
    if are_like(&lines, &step.wanted) {
        return Ok(());
    }
    let what = format!(
        "{}\nprinted:\n{said}\nand the page says:\n{}",
        step.command,
        step.wanted.join("\n")
    );
    Err(Wrong { what, may_settle: reads })
}

#[test]
fn the_tutorial_is_true_word_by_word() {
    let needed = [needs::MOUNT, &[needs::Need::Tool("bash")]].concat();
    if !needs::has_all("tutorial", &needed) {
        return;
    }
    follow_page("docs/start/tutorial.md", 20, &["--no-mount"]).stop();
}

#[test]
fn the_escape_from_a_failed_zone_is_true_word_by_word() {
    if needs::has_all("escape", &["bash", "nbdcopy"].map(needs::Need::Tool)) {
        follow_page("docs/start/escape.md", 10, &["--no-mount", "--zones", "2", "--nodes", "3"]);
    }
}

fn follow_page(page: &str, steps_min: usize, dev: &[&str]) -> Cluster {
    let page = fs::read_to_string(binary::repository().join(page)).unwrap();
    let steps = steps(&page);
    assert!(steps.len() > steps_min, "the page has {} commands", steps.len());
    let cluster = Cluster::start_region(dev);
    cluster.wait_whole(Duration::from_secs(60));
    // In the cluster's folder, so that mounts left by a failure are removed with the cluster.
    let folder = cluster.folder().join("tutorial");
    fs::create_dir(&folder).unwrap();
    for step in &steps {
        let until = Instant::now() + SETTLED_WITHIN;
        while let Err(wrong) = follow(step, &cluster, &folder) {
            assert!(wrong.may_settle && Instant::now() < until, "{}", wrong.what);
            std::thread::sleep(Duration::from_millis(200));
        }
    }
    cluster
}
