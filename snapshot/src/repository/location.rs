//! Turns the text that names a repository into a store: `/folder` or `s3://bucket/prefix?credentials=FILE`.
//!
//! Credentials come only from where that text says. Without them the library would ask a cloud's metadata address, so
//! no client is built without keys.

mod bucket;
mod credentials;
mod folder;
pub(super) mod link;
pub(super) mod retry;
mod trust;

use crate::SnapshotError;
use ashlar_proto::reason::ErrorReason;
use ashlar_proto::v1;
use bucket::RetryingBucket;
use credentials::BucketKeys;
use folder::PrivateFolder;
use nix::errno::Errno;
use nix::unistd::{AccessFlags, eaccess};
use object_store::aws::{AmazonS3Builder, Checksum};
use object_store::local::LocalFileSystem;
use object_store::prefix::PrefixStore;
use object_store::{ObjectStore, ObjectStoreExt, RetryConfig};
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// Long enough for two lost packets.
const CONNECT_WITHIN: Duration = Duration::from_secs(5);

#[derive(Debug, PartialEq)]
enum Location<'a> {
    Folder(&'a str),
    S3 { bucket: &'a str, prefix: &'a str, options: BTreeMap<&'a str, &'a str> },
}

/// Checks the form of a location.
///
/// # Errors
/// What is wrong with it.
pub fn check(text: &str) -> Result<(), SnapshotError> {
    parse(text).map(drop).map_err(|why| refusal(text, &why))
}

/// The store, and its folder if it is one.
pub(super) fn open(text: &str) -> Result<(Arc<dyn ObjectStore>, Option<PathBuf>), SnapshotError> {
    parse(text).and_then(build).map_err(|why| refusal(text, &why))
}

/// What to ask when a bucket's prefix holds no repository.
pub(super) async fn what_is_amiss(store: &dyn ObjectStore) -> &'static str {
    match store.get(&super::MARKER.into()).await {
        Err(error) if super::cause(&error).contains("NoSuchBucket") => "the bucket does not exist",
        _ => "is the prefix after the bucket's name right?",
    }
}

/// What is wrong with a location that has failed, if it is a folder. `is_expected` says that the zone has a repository
/// already. This blocks for as long as the folder's file system does.
pub(crate) fn folder_fault(text: &str, is_expected: bool) -> v1::FolderFault {
    let Ok(Location::Folder(folder)) = parse(text) else { return v1::FolderFault::Unspecified };
    let marker = std::fs::File::open(Path::new(folder).join(super::MARKER));
    let is_closed = || {
        let tried = eaccess(folder, AccessFlags::W_OK | AccessFlags::X_OK);
        matches!(tried, Err(Errno::EACCES | Errno::ENOENT))
    };
    match marker.map_err(|error| error.kind()) {
        Err(ErrorKind::NotFound) if is_expected => v1::FolderFault::Empty,
        Err(ErrorKind::PermissionDenied) => v1::FolderFault::Closed,
        _ if is_closed() => v1::FolderFault::Closed,
        _ => v1::FolderFault::Unspecified,
    }
}

fn refusal(text: &str, why: &str) -> SnapshotError {
    // A mistaken location may hold a secret, before the bucket or among the options.
    let shown = text.split('?').next().unwrap_or_default().rsplit('@').next().unwrap_or_default();
    SnapshotError::Refused(ErrorReason::NoRepository, format!("repository {shown}: {why}"))
}

fn parse(text: &str) -> Result<Location<'_>, String> {
    let Some(rest) = text.strip_prefix("s3://") else {
        return match text.contains("://") || text.is_empty() {
            true => Err("give a folder, or s3://BUCKET/PREFIX?credentials=FILE".to_owned()),
            false => Ok(Location::Folder(text)),
        };
    };
    let (path, query) = rest.split_once('?').unwrap_or((rest, ""));
    let (bucket, prefix) = path.split_once('/').unwrap_or((path, ""));
    if bucket.is_empty()
        || !bucket.bytes().all(|c| c.is_ascii_alphanumeric() || b".-_".contains(&c))
    {
        return Err("that is no bucket's name".to_owned());
    }
    let pairs = query.split('&').filter(|pair| !pair.is_empty());
    let options: BTreeMap<_, _> =
        pairs.map(|pair| pair.split_once('=').unwrap_or((pair, ""))).collect();
    if options.keys().any(|key| !["endpoint", "region", "credentials", "ca"].contains(key)) {
        return Err("its options are endpoint, region, credentials and ca".to_owned());
    }
    if options.get("credentials").is_none_or(|place| place.is_empty()) {
        return Err("say where the keys are: credentials=FILE, or credentials=env".to_owned());
    }
    let is_url = |url: &&str| {
        reqwest::Url::parse(url).is_ok_and(|url| ["http", "https"].contains(&url.scheme()))
            && url.parse::<tonic::transport::Uri>().is_ok()
    };
    if !options.get("endpoint").is_none_or(is_url) {
        return Err("its endpoint must be a URL, such as https://s3.example.org".to_owned());
    }
    if options.contains_key("ca") && is_plain(&options) {
        return Err("ca=FILE needs an endpoint that begins with https://".to_owned());
    }
    if !options.get("region").is_none_or(|name| is_word(name)) {
        return Err("that is no region's name".to_owned());
    }
    Ok(Location::S3 { bucket, prefix, options })
}

fn is_plain(options: &BTreeMap<&str, &str>) -> bool {
    options.get("endpoint").is_some_and(|url| url.starts_with("http://"))
}

/// Whether it can stand in a header and a host name.
fn is_word(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|c| c.is_ascii_alphanumeric() || b".-_".contains(&c))
}

fn build(location: Location<'_>) -> Result<(Arc<dyn ObjectStore>, Option<PathBuf>), String> {
    let (bucket, prefix, options) = match location {
        Location::S3 { bucket, prefix, options } => (bucket, prefix, options),
        Location::Folder(folder) => {
            let folder = std::fs::canonicalize(folder).map_err(|error| {
                format!("{error}; it must be a folder on each member's host that the member's user (`ashlar`) can write")
            })?;
            let store = LocalFileSystem::new_with_prefix(&folder).map_err(|e| super::cause(&e))?;
            let store = PrivateFolder { inner: store.with_fsync(true), root: folder.clone() };
            return Ok((Arc::new(store), Some(folder)));
        }
    };
    let option = |name| options.get(name).copied();
    let keys = Arc::new(BucketKeys::at(option("credentials").unwrap_or_default())?);
    install_tls();
    let client = http_client(is_plain(&options), option("ca"))?;
    let mut builder = AmazonS3Builder::new()
        .with_bucket_name(bucket)
        .with_region(option("region").unwrap_or("us-east-1"))
        .with_credentials(keys.clone())
        // Object Lock demands one. The signature needs this digest anyway.
        .with_checksum_algorithm(Checksum::SHA256)
        // The library gives up on too many failures, and would repeat a request with its old keys.
        .with_retry(RetryConfig { max_retries: 0, ..Default::default() })
        .with_allow_http(is_plain(&options))
        .with_http_connector(link::BucketLink::over(client));
    if let Some(endpoint) = option("endpoint") {
        builder = builder.with_endpoint(endpoint);
    }
    let store = builder.build().map_err(|error| super::cause(&error))?;
    Ok((Arc::new(RetryingBucket { inner: Arc::new(PrefixStore::new(store, prefix)), keys }), None))
}

/// `authorities` is the file of the option `ca`.
fn http_client(is_plain: bool, authorities: Option<&str>) -> Result<reqwest::Client, String> {
    let builder = reqwest::Client::builder()
        .user_agent(concat!("ashlar/", env!("CARGO_PKG_VERSION")))
        // Each request gets a connection of its own, so that a large one does not hold up the others.
        .http1_only()
        .https_only(!is_plain)
        .connect_timeout(CONNECT_WITHIN);
    let builder = match authorities {
        Some(file) => builder.tls_backend_preconfigured(trust::only(file)?),
        // Without TLS the host needs no certificates, which a container may lack.
        None if is_plain => builder.tls_certs_only([]),
        None => builder,
    };
    builder.build().map_err(|error| {
        let said = super::innermost(&error);
        trust::explain(&said).unwrap_or(said)
    })
}

#[expect(deprecated, reason = "ring lacks post-quantum algorithms, but builds in seconds")]
fn install_tls() {
    // Fails only if one is installed already.
    drop(rustls::crypto::ring::default_provider().install_default());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_client_is_built_without_keys_and_no_secret_is_repeated() {
        let empty = tempfile::NamedTempFile::new().unwrap();
        let server = "endpoint=http://127.0.0.1:1";
        for (text, wanted) in [
            (format!("s3://b/p?{server}"), "say where the keys are"),
            (format!("s3://b?{server}&credentials={}", empty.path().display()), "lack AWS_"),
            (format!("s3://b?{server}&credentials=/no/file"), "cannot read"),
            (format!("s3://b?{server}&secret=hunter2"), "its options are"),
            (format!("s3://id:hunter2@b?{server}"), "no bucket's name"),
            ("s3://b?credentials=env&endpoint=127.0.0.1:1".to_owned(), "must be a URL"),
            (format!("s3://b?{server}&credentials=env&ca=/no/file"), "begins with https"),
            ("gs://b".to_owned(), "give a folder"),
        ] {
            let said = open(&text).unwrap_err().to_string();
            assert!(said.contains(wanted) && !said.contains("hunter2"), "{said}");
        }
    }

    #[test]
    fn a_folder_is_closed_until_it_exists_and_empty_if_the_zone_has_a_repository() {
        let folder = tempfile::tempdir().unwrap();
        let [present, missing] =
            ["", "backups"].map(|name| folder.path().join(name).display().to_string());
        assert_eq!(folder_fault(&missing, false), v1::FolderFault::Closed);
        assert_eq!(folder_fault(&missing, true), v1::FolderFault::Empty);
        assert_eq!(folder_fault(&present, true), v1::FolderFault::Empty);
        assert_eq!(folder_fault(&present, false), v1::FolderFault::Unspecified);
        assert_eq!(folder_fault("s3://bucket?credentials=env", true), v1::FolderFault::Unspecified);
    }
}
