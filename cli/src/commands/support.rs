//! `ashlar support dump`: what somebody needs to help, in one JSON file without secrets.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use ashlar_admin::{Failure, FailureKind};
use ashlar_cli_base::global::GlobalArgs;
use ashlar_cli_base::render::{Renderer, Show};
use ashlar_cli_base::settings::Settings;
use ashlar_cli_base::{connect, secrets};
use serde::Serialize;
use serde_json::{Value, json};

use crate::commands::attach;

const QUESTIONS: [&str; 13] = [
    "version",
    "status",
    "health",
    "doctor",
    "events",
    "node list",
    "volume list",
    "controlplane members",
    "operation list",
    "throttle list",
    "upgrade status",
    "cert list",
    "config list",
];
/// Keys of configuration files whose values may hold a secret.
const SECRET_KEYS: [&str; 3] = ["key_command", "repository", "copy_to"];
/// How tokens and wrapped keys begin.
const SECRET_WORDS: [&str; 2] = ["ashlar1.", "ashlar-key-1:"];
const LOG_BYTES: u64 = 256 << 10;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum SupportCommand {
    /// Write the state of the region, and this host's configuration and latest logs, to a file.
    ///
    /// It has names and addresses, but no keys, tokens or content of volumes. What does not answer is noted in it.
    Dump {
        /// A file that does not exist yet.
        #[arg(default_value = "ashlar-support.json")]
        file: PathBuf,
    },
}

/// A file that a command has written.
#[derive(Debug, Serialize)]
pub(crate) struct WrittenView {
    file: String,
    size_bytes: u64,
}

impl Show for WrittenView {
    fn table(&self) -> String {
        format!("wrote {}: {}", self.file, ashlar_cli_base::size::show(self.size_bytes))
    }
}

impl WrittenView {
    /// Writes a new file that only its owner can read.
    pub(crate) fn write(
        file: &Path,
        content: impl FnOnce() -> Result<Vec<u8>, Failure>,
    ) -> Result<Self, Failure> {
        let failed = |kind| Failure::new(kind, format!("write {}", file.display()));
        if file.symlink_metadata().is_ok() {
            return Err(failed(FailureKind::Conflict)
                .because("it exists")
                .try_next("choose another file"));
        }
        let content = content()?;
        secrets::write_new(file, &content)
            .map_err(|error| failed(FailureKind::Error).because(error))?;
        Ok(Self { file: file.display().to_string(), size_bytes: content.len() as u64 })
    }
}

pub(crate) fn run(
    SupportCommand::Dump { file }: &SupportCommand,
    global: &GlobalArgs,
    output: &Renderer,
) -> Result<(), Failure> {
    output.show(&WrittenView::write(file, || {
        Ok(without_secrets(&format!("{:#}", gather(global))).into_bytes())
    })?)
}

fn gather(global: &GlobalArgs) -> Value {
    let ask = |question: &str| {
        let mut command = Command::new("/proc/self/exe");
        command
            .args(question.split(' '))
            .args(["--output=json", &format!("--timeout={}", global.timeout)]);
        command.envs(global.endpoint.iter().map(|endpoint| ("ASHLAR_ENDPOINT", endpoint)));
        said(
            command.envs(
                global
                    .secrets
                    .tls_dir
                    .iter()
                    .map(|folder| (ashlar_proto::connector::TLS_DIR_VARIABLE, folder)),
            ),
        )
    };
    let answers: BTreeMap<_, _> = std::thread::scope(|scope| {
        let asked = QUESTIONS.map(|question| (question, scope.spawn(move || ask(question))));
        asked
            .into_iter()
            .map(|(question, answer)| (question, answer.join().unwrap_or_default()))
            .collect()
    });
    let installed = [PathBuf::from("/etc/ashlar/member.toml")];
    let configs = installed
        .into_iter()
        .chain(ashlar_install::node_files())
        .chain(Settings::place())
        .chain(ashlar_dev::config_files(global.endpoint.as_deref()));
    let configs: BTreeMap<_, _> =
        configs.filter_map(|file| Some((file.display().to_string(), config(&file)?))).collect();
    let folders = attach::kept(global)
        .into_iter()
        .map(|(folder, ..)| folder)
        .chain(ashlar_dev::folder_meant(global.endpoint.as_deref()).map(|dev| dev.join("log")));
    let logs = folders.flat_map(|folder| {
        folder.read_dir().into_iter().flatten().flatten().map(|entry| entry.path())
    });
    let logs = logs.filter(|file| file.extension().is_some_and(|kind| kind == "log"));
    let logs: BTreeMap<_, _> =
        logs.filter_map(|file| Some((file.display().to_string(), end_of(&file)?))).collect();
    json!({
        "at_unix_millis": connect::unix_millis(),
        "kernel": said(Command::new("uname").arg("-a")),
        "commands": answers,
        "configuration": configs,
        "logs": logs,
        "journal": said(Command::new("journalctl").args(["--unit=ashlar-*", "--lines=5000", "--no-pager", "--output=short-iso"])),
    })
}

fn said(command: &mut Command) -> Value {
    let read = |bytes: &[u8]| {
        serde_json::from_slice(bytes)
            .unwrap_or_else(|_| json!(String::from_utf8_lossy(bytes).lines().collect::<Vec<_>>()))
    };
    match command.stdin(Stdio::null()).output() {
        Ok(done) => {
            json!({ "exit_code": done.status.code(), "output": read(&done.stdout), "errors": read(&done.stderr) })
        }
        Err(error) => json!({ "errors": error.to_string() }),
    }
}

/// Without its comments, which may hold anything.
fn config(file: &Path) -> Option<toml::Table> {
    fn redact(table: &mut toml::Table) {
        for (key, value) in table {
            if SECRET_KEYS.contains(&key.as_str()) {
                *value = "(removed)".into();
            }
            value.as_table_mut().map(redact);
        }
    }
    let mut table = ashlar_env::text::read(file).ok()?.parse().ok()?;
    redact(&mut table);
    Some(table)
}

fn end_of(log: &Path) -> Option<Vec<String>> {
    let (mut file, mut bytes) = (File::open(log).ok()?, Vec::new());
    file.seek(SeekFrom::Start(file.metadata().ok()?.len().saturating_sub(LOG_BYTES))).ok()?;
    file.take(LOG_BYTES).read_to_end(&mut bytes).ok()?;
    Some(String::from_utf8_lossy(&bytes).lines().map(str::to_owned).collect())
}

fn without_secrets(text: &str) -> String {
    SECRET_WORDS.iter().fold(text.to_owned(), |text, word| {
        let is_part = |next: char| next.is_ascii_alphanumeric() || "-_".contains(next);
        let parts = text
            .split(word)
            .enumerate()
            .map(|(at, part)| if at == 0 { part } else { part.trim_start_matches(is_part) });
        parts.collect::<Vec<_>>().join("(removed)")
    })
}
