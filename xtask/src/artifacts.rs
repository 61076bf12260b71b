//! Runs a cargo build and lists the programs that it produced.
//!
//! Callers build the whole workspace once and run test programs directly. `cargo test -p` would select other features,
//! and compile the shared dependencies again for each package.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Context;
use serde_json::Value;

/// What a program was built from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ArtifactKind {
    Binary,
    UnitTests,
    IntegrationTests,
}

/// A program that cargo has built.
#[derive(Debug)]
pub(crate) struct Artifact {
    pub(crate) kind: ArtifactKind,
    /// The folder of its package.
    pub(crate) folder: PathBuf,
    /// The name of its cargo target.
    pub(crate) target: String,
    pub(crate) path: PathBuf,
}

impl Artifact {
    /// Gives `command` the working folder and environment that cargo would give this program.
    pub(crate) fn set_environment(&self, command: &mut Command) {
        command.current_dir(&self.folder).env("CARGO_MANIFEST_DIR", &self.folder);
    }

    /// Parses one of cargo's JSON messages; `None` unless it announces a program.
    fn parse(message: &Value) -> Option<Self> {
        let text = |pointer: &str| message.pointer(pointer).and_then(Value::as_str);
        let is_test = message.pointer("/profile/test") == Some(&Value::Bool(true));
        let kind = match text("/target/kind/0")? {
            "test" => ArtifactKind::IntegrationTests,
            _ if is_test => ArtifactKind::UnitTests,
            _ => ArtifactKind::Binary,
        };
        Some(Self {
            kind,
            folder: Path::new(text("/manifest_path")?).parent()?.to_path_buf(),
            target: text("/target/name")?.to_owned(),
            path: text("/executable")?.into(),
        })
    }
}

/// Runs a cargo command that builds; `None` if the build fails. Diagnostics go to the command's stderr.
///
/// # Errors
/// If cargo cannot be started, or its output is malformed.
pub(crate) fn build(cargo: &mut Command) -> anyhow::Result<Option<Vec<Artifact>>> {
    cargo.args(["--locked", "--message-format=json-render-diagnostics"]);
    let output = cargo.output().context("run cargo")?;
    if !output.status.success() {
        return Ok(None);
    }
    let lines = output.stdout.split(|byte| *byte == b'\n').filter(|line| !line.is_empty());
    let messages: Vec<Value> = lines.map(serde_json::from_slice).collect::<Result<_, _>>()?;
    Ok(Some(messages.iter().filter_map(Artifact::parse).collect()))
}
