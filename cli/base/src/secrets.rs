//! Where a process finds its certificate and the master key.

use std::ffi::OsString;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use ashlar_admin::{Failure, FailureKind};
use ashlar_client::encryption::{KeySource, key_source, use_key_source};
use ashlar_proto::connector::{credentials, credentials_in, use_credentials};
use ashlar_proto::keeper::CertificateKeeper;
use ashlar_tls::Credentials;

use crate::connect;
use crate::global::{GlobalArgs, SecretArgs};
use crate::settings::Settings;

const KEY_FILE: &str = "volume.key";

/// The default folder of the certificate, and the default file of the master key.
fn defaults(global: &GlobalArgs) -> Option<(PathBuf, PathBuf)> {
    match ashlar_dev::folder_meant(global.endpoint.as_deref()) {
        Some(folder) => Some((ashlar_dev::admin_certificate(&folder), folder.join(KEY_FILE))),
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
        let settings = ashlar_dev::folder_meant(global.endpoint.as_deref())
            .is_none()
            .then(Settings::find)?
            .ok()??;
        let folder = Settings::place()?.with_file_name("");
        let file = settings.key_file.filter(|file| !file.is_empty());
        source(file.map(|file| folder.join(file).into()), settings.key_command.map(Into::into))
    })
}

/// Chooses both for a command.
pub fn choose(global: &GlobalArgs) {
    use_credentials(|| match &global.secrets.tls_dir {
        Some(folder) => credentials_in(folder),
        None => {
            defaults(global).map(|(folder, _)| Credentials::open(folder, false)).unwrap_or_default()
        }
    });
    use_key_source(|| named_key(global).or_else(|| Some(KeySource::File(defaults(global)?.1))));
}

/// Chooses the certificate of a node or member: the one that its file requires, or one that may appear beside the file.
pub fn choose_for(role: &str, config: &Path, required: Option<PathBuf>) -> &'static Credentials {
    let is_required = required.is_some();
    use_credentials(|| {
        Credentials::open(
            required.unwrap_or_else(|| config.with_file_name("tls").join(role)),
            is_required,
        )
    })
}

/// The folder that a member's file requires. The released `MemberSettings` has no field for it.
pub fn required_by_member(config: &Path) -> Option<PathBuf> {
    let table: toml::Table = ashlar_env::text::read(config).ok()?.parse().ok()?;
    table.get("tls_dir")?.as_str().filter(|folder| !folder.is_empty()).map(PathBuf::from)
}

/// Keeps the certificate of a process that runs for long current.
///
/// # Errors
/// If the certificate cannot be used.
pub fn keep(members: Vec<String>) -> Result<(), Failure> {
    let keeper = CertificateKeeper::new(credentials().clone(), members);
    keeper
        .start()
        .map_err(|error| Failure::new(FailureKind::Usage, "use the certificate").because(error))
}

/// The same for a command that needs no control plane otherwise.
///
/// # Errors
/// As [`keep`].
pub fn keep_for(global: &GlobalArgs) -> Result<(), Failure> {
    keep(connect::configured(global).map(|zone| zone.endpoints().to_vec()).unwrap_or_default())
}

/// Creates the default master key for a new volume of this name, if it is the one in use and does not exist.
///
/// # Errors
/// If the region has another, or it cannot be written.
pub fn provide_master_key(
    global: &GlobalArgs,
    zone: &connect::ZoneClient,
    volume: &str,
) -> Result<(), Failure> {
    let (Some(KeySource::File(file)), None) = (key_source(), named_key(global)) else {
        return Ok(());
    };
    connect::block_on(zone.admin().provide_master_key(file, volume))
}

/// Creates a file that only its owner can read, whole or not at all. Replaces none.
///
/// # Errors
/// If it exists, or cannot be written.
pub fn write_new(path: &Path, content: &[u8]) -> io::Result<()> {
    let path = std::path::absolute(path)?;
    let folder = path.parent().unwrap_or(&path);
    let mut draft = tempfile::NamedTempFile::new_in(folder)?;
    draft.write_all(content)?;
    draft.as_file().sync_all()?;
    draft.persist_noclobber(&path)?;
    std::fs::File::open(folder)?.sync_all()
}
