//! Where a process finds its certificate and the master key.

use std::ffi::OsString;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use ashlar_client::encryption::{
    KEY_COMMAND_VARIABLE, KEY_FILE_VARIABLE, KeySource, key_source, use_key_source,
};
use ashlar_proto::connector::{TLS_DIR_VARIABLE, credentials, credentials_in, use_credentials};
use ashlar_proto::keeper::CertificateKeeper;
use ashlar_tls::Credentials;

use crate::failure::{self, Failure, FailureKind};
use crate::global::GlobalArgs;
use crate::settings::Settings;
use crate::{connect, dev};

const KEY_FILE: &str = "volume.key";

/// An empty value turns the default off.
#[derive(Debug, Clone, Default, clap::Args)]
pub(crate) struct SecretArgs {
    /// Folder with the certificate (default: `tls/client` beside config.toml, or that of the `dev` cluster).
    #[arg(long, global = true, env = TLS_DIR_VARIABLE, value_name = "FOLDER")]
    pub(crate) tls_dir: Option<OsString>,
    /// File with the master key of encrypted volumes (default: `volume.key` beside config.toml, or in the `dev`
    /// cluster).
    #[arg(long, global = true, env = KEY_FILE_VARIABLE, value_name = "FILE")]
    key_file: Option<OsString>,
    /// Shell command that prints that key instead.
    #[arg(long, global = true, env = KEY_COMMAND_VARIABLE, hide_env_values = true, value_name = "COMMAND")]
    key_command: Option<OsString>,
}

impl SecretArgs {
    /// For a command line that is not complete.
    pub(crate) fn with_tls_dir(named: Option<String>) -> Self {
        Self {
            tls_dir: named.map(Into::into).or_else(|| std::env::var_os(TLS_DIR_VARIABLE)),
            ..Self::default()
        }
    }
}

/// The default folder of the certificate, and the default file of the master key.
fn defaults(global: &GlobalArgs) -> Option<(PathBuf, PathBuf)> {
    match dev::folder_meant(global) {
        Some(folder) => Some((dev::admin_certificate(&folder), folder.join(KEY_FILE))),
        None => Settings::place()
            .map(|file| (file.with_file_name("tls/client"), file.with_file_name(KEY_FILE))),
    }
}

fn named_key(global: &GlobalArgs) -> Option<KeySource> {
    let SecretArgs { key_file, key_command, .. } = global.secrets.clone();
    let source = |file: Option<OsString>, command: Option<OsString>| {
        let [file, command] = [file, command].map(|value| value.filter(|value| !value.is_empty()));
        command.map(KeySource::Command).or(file.map(|file| KeySource::File(file.into())))
    };
    source(key_file, key_command).or_else(|| {
        let settings = dev::folder_meant(global).is_none().then(Settings::find)?.ok()??;
        source(settings.key_file.map(Into::into), settings.key_command.map(Into::into))
    })
}

/// Chooses both for a command.
pub(crate) fn choose(global: &GlobalArgs) {
    use_credentials(|| match &global.secrets.tls_dir {
        Some(folder) => credentials_in(folder),
        None => {
            defaults(global).map(|(folder, _)| Credentials::open(folder, false)).unwrap_or_default()
        }
    });
    use_key_source(|| named_key(global).or_else(|| Some(KeySource::File(defaults(global)?.1))));
}

/// Chooses the certificate of a node or member: the one that its file requires, or one that may appear beside the file.
pub(crate) fn choose_for(
    role: &str,
    config: &Path,
    required: Option<PathBuf>,
) -> &'static Credentials {
    let is_required = required.is_some();
    use_credentials(|| {
        Credentials::open(
            required.unwrap_or_else(|| config.with_file_name("tls").join(role)),
            is_required,
        )
    })
}

/// The folder that a member's file requires. The released `MemberSettings` has no field for it.
pub(crate) fn required_by_member(config: &Path) -> Option<PathBuf> {
    let table: toml::Table = ashlar_env::text::read(config).ok()?.parse().ok()?;
    table.get("tls_dir")?.as_str().filter(|folder| !folder.is_empty()).map(PathBuf::from)
}

/// Keeps the certificate of a process that runs for long current.
pub(crate) fn keep(members: Vec<String>) -> Result<(), Failure> {
    let keeper = CertificateKeeper::new(credentials().clone(), members);
    keeper
        .start()
        .map_err(|error| Failure::new(FailureKind::Usage, "use the certificate").because(error))
}

/// The same for a command that needs no control plane otherwise.
pub(crate) fn keep_for(global: &GlobalArgs) -> Result<(), Failure> {
    keep(connect::configured(global).map(|zone| zone.endpoints().to_vec()).unwrap_or_default())
}

/// Creates the default master key, if it is the one in use and does not exist.
pub(crate) fn provide_master_key(global: &GlobalArgs) -> Result<(), Failure> {
    let (Some(KeySource::File(file)), None) = (key_source(), named_key(global)) else {
        return Ok(());
    };
    if file.symlink_metadata().is_ok() {
        return Ok(());
    }
    let key: String = (0..3).map(|_| uuid::Uuid::new_v4().simple().to_string()).collect();
    match write_new(file, key.as_bytes()) {
        Ok(()) => failure::warn(&format!(
            "created the master key {}. Back it up, and copy it to the other client hosts: without it, nobody can read \
             encrypted volumes or their snapshots",
            file.display()
        )),
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
        Err(error) => {
            return Err(Failure::new(FailureKind::Error, format!("create {}", file.display()))
                .because(error));
        }
    }
    Ok(())
}

/// Creates a file that only its owner can read, whole or not at all. Replaces none.
pub(crate) fn write_new(path: &Path, content: &[u8]) -> io::Result<()> {
    let path = std::path::absolute(path)?;
    let folder = path.parent().unwrap_or(&path);
    let mut draft = tempfile::NamedTempFile::new_in(folder)?;
    draft.write_all(content)?;
    draft.as_file().sync_all()?;
    draft.persist_noclobber(&path)?;
    std::fs::File::open(folder)?.sync_all()
}
