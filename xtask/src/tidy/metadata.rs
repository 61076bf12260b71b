//! The output of `cargo metadata` for this workspace. Only the fields the checks need are kept.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, bail};
use serde_json::Value;

/// One package.
#[derive(Debug, Default, Clone)]
pub(crate) struct Package {
    /// Name in its `Cargo.toml`.
    pub(crate) name: String,
    /// Declared dependencies: name and kind.
    pub(crate) dependencies: Vec<Dependency>,
}

/// A declared dependency.
#[derive(Debug, Clone)]
pub(crate) struct Dependency {
    /// Name of the package depended on.
    pub(crate) name: String,
    /// Only built for tests.
    pub(crate) test_only: bool,
    /// Only built for the build script.
    pub(crate) build_only: bool,
}

/// All packages.
#[derive(Debug, Default)]
pub(crate) struct Metadata {
    /// By cargo's package id.
    pub(crate) packages: BTreeMap<String, Package>,
}

impl Metadata {
    /// Packages of this workspace.
    pub(crate) fn ours(&self) -> impl Iterator<Item = &Package> {
        self.packages.values()
    }
}

/// Runs cargo.
///
/// # Errors
/// When cargo fails, or its output is not in format 1.
pub(crate) fn load(root: &Path) -> anyhow::Result<Metadata> {
    let output = crate::programs::cargo()
        .current_dir(root)
        .args(["metadata", "--format-version", "1", "--no-deps"])
        .output()
        .context("run cargo metadata")?;
    if !output.status.success() {
        bail!("cargo metadata failed: {}", String::from_utf8_lossy(&output.stderr));
    }
    let value: Value = serde_json::from_slice(&output.stdout).context("parse cargo metadata")?;
    Ok(parse(&value))
}

fn parse(value: &Value) -> Metadata {
    let mut metadata = Metadata::default();
    for package in array(value.get("packages")) {
        let dependencies = array(package.get("dependencies")).map(dependency).collect();
        metadata.packages.insert(
            text(package.get("id")),
            Package { name: text(package.get("name")), dependencies },
        );
    }
    metadata
}

fn dependency(value: &Value) -> Dependency {
    let kind = optional(value.get("kind"));
    Dependency {
        name: text(value.get("name")),
        test_only: kind.as_deref() == Some("dev"),
        build_only: kind.as_deref() == Some("build"),
    }
}

fn array(value: Option<&Value>) -> impl Iterator<Item = &Value> {
    value.and_then(Value::as_array).map(Vec::as_slice).unwrap_or_default().iter()
}

fn optional(value: Option<&Value>) -> Option<String> {
    value.and_then(Value::as_str).map(str::to_owned)
}

fn text(value: Option<&Value>) -> String {
    optional(value).unwrap_or_default()
}
