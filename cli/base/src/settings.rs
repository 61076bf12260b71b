//! The settings file of a host: the address of the control plane for all commands.
//!
//! A mistake in it fails only commands that call a control plane and were given no address. It must not prevent storage
//! nodes from starting.

use std::path::{Path, PathBuf};

use ashlar_admin::{Failure, FailureKind};
use ashlar_types::setting::{Setting, wrong_keys};

/// Environment variable with the path of the file. If it is empty, no file is read.
const VARIABLE: &str = "ASHLAR_CONFIG";

/// The file for all users of the host.
const OF_HOST: &str = "/etc/ashlar/config.toml";

/// The keys of the file.
pub const SETTINGS: &[Setting] = &[
    Setting::required(
        "endpoint",
        "host:port,...",
        "",
        "Members of the control plane, of any zone. `--endpoint` and `ASHLAR_ENDPOINT` override it.",
    ),
    Setting::optional(
        "zone",
        "none",
        "name",
        "",
        "The zone of new volumes and of volume names, used along with this `endpoint`. `--zone` and `ASHLAR_ZONE` override it.",
    ),
    Setting::optional(
        "key_file",
        "volume.key",
        "file",
        "",
        "The [master key](../operate/encryption.md). A relative path starts at this file's folder. `--key-file` and `ASHLAR_KEY_FILE` override it.",
    ),
    Setting::optional(
        "key_command",
        "none",
        "shell command",
        "",
        "Prints that key instead. `--key-command` and `ASHLAR_KEY_COMMAND` override it.",
    ),
];

/// Content of the file.
#[derive(Debug, PartialEq, serde::Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Settings {
    /// Addresses of the control plane, as for `--endpoint`.
    pub endpoint: String,
    /// The default zone.
    pub zone: Option<String>,
    /// As `--key-file`.
    pub key_file: Option<String>,
    /// As `--key-command`.
    pub key_command: Option<String>,
}

impl Settings {
    /// Reads the user's file, or otherwise that of the host.
    ///
    /// # Errors
    /// If the file is invalid, or is set explicitly and does not exist.
    pub fn find() -> Result<Option<Self>, Failure> {
        Self::place().map(|place| Self::read(&place)).transpose()
    }

    /// The file that commands use.
    pub fn place() -> Option<PathBuf> {
        match std::env::var_os(VARIABLE) {
            Some(named) => Some(PathBuf::from(named)).filter(|named| !named.as_os_str().is_empty()),
            None => places().find(|place| place.exists()),
        }
    }

    fn read(file: &Path) -> Result<Self, Failure> {
        let failed = || Failure::new(FailureKind::Usage, format!("read {}", file.display()));
        let text = ashlar_env::text::read(file).map_err(|error| failed().because(error))?;
        let wrong =
            |why: &str| failed().because(why.trim_end()).try_next("endpoint = \"ADDRESS[,...]\"");
        let malformed = |error: toml::de::Error| wrong(&error.to_string());
        let table: toml::Table = toml::from_str(&text).map_err(malformed)?;
        let keys: Vec<String> = table.keys().cloned().collect();
        match wrong_keys(&keys, SETTINGS) {
            Some(why) => Err(wrong(&why)),
            None => toml::from_str(&text).map_err(malformed),
        }
    }
}

/// Possible paths of the file, the user's own first (XDG Base Directory Specification).
fn places() -> impl Iterator<Item = PathBuf> {
    let absolute = |name| std::env::var_os(name).map(PathBuf::from).filter(|p| p.is_absolute());
    let of_user = absolute("XDG_CONFIG_HOME").or_else(|| Some(absolute("HOME")?.join(".config")));
    of_user.map(|folder| folder.join("ashlar/config.toml")).into_iter().chain([OF_HOST.into()])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<Settings, Failure> {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("config.toml");
        std::fs::write(&file, text).unwrap();
        Settings::read(&file)
    }

    #[test]
    fn a_file_names_the_control_plane() {
        let read = read("endpoint = \"10.0.0.1:7100,10.0.0.2:7100\"").unwrap();
        assert_eq!(read.endpoint, "10.0.0.1:7100,10.0.0.2:7100");
    }

    #[test]
    fn a_wrong_key_is_named_with_what_is_right() {
        for text in ["endpoints = \"a:1\"", "endpoint = 1", "", "endpoint = \"a:1\"\ntimeout = 1"] {
            let failure = read(text).unwrap_err();
            assert_eq!(failure.kind(), FailureKind::Usage, "{text}");
            let said = failure.to_string();
            assert!(said.contains("config.toml") && said.contains("endpoint"), "{text}: {said}");
        }
        assert!(Settings::read(Path::new("/no/such/file")).is_err());
    }
}
