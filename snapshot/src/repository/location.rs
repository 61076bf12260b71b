//! Turns the text that names a repository into a store: `/folder` or `s3://bucket/prefix?credentials=FILE`.
//!
//! Credentials come only from where that text says. Without them the library would ask a cloud's metadata address, so
//! no client is built without keys.

use crate::SnapshotError;
use ashlar_proto::reason::ErrorReason;
use object_store::aws::AmazonS3Builder;
use object_store::local::LocalFileSystem;
use object_store::prefix::PrefixStore;
use object_store::{ClientOptions, ObjectStore, RetryConfig};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// Few retries, so that a command soon names the cause. Operations have their own attempts.
const RETRIES: usize = 4;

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
    if options.keys().any(|key| !["endpoint", "region", "credentials"].contains(key)) {
        return Err("its options are endpoint, region and credentials".to_owned());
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
    if !options.get("region").is_none_or(|name| is_word(name)) {
        return Err("that is no region's name".to_owned());
    }
    Ok(Location::S3 { bucket, prefix, options })
}

/// Whether it can stand in a header and a host name.
fn is_word(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|c| c.is_ascii_alphanumeric() || b".-_".contains(&c))
}

fn build(location: Location<'_>) -> Result<(Arc<dyn ObjectStore>, Option<PathBuf>), String> {
    let (bucket, prefix, options) = match location {
        Location::S3 { bucket, prefix, options } => (bucket, prefix, options),
        Location::Folder(folder) => {
            let folder = std::fs::canonicalize(folder).map_err(|error| error.to_string())?;
            let store = LocalFileSystem::new_with_prefix(&folder).map_err(|e| super::cause(&e))?;
            return Ok((Arc::new(store.with_fsync(true)), Some(folder)));
        }
    };
    let option = |name| options.get(name).copied();
    let keys = keys(option("credentials").unwrap_or_default())?;
    let key = |name: &str| keys.get(name).filter(|key| !key.is_empty());
    let (Some(id), Some(secret)) = (key("AWS_ACCESS_KEY_ID"), key("AWS_SECRET_ACCESS_KEY")) else {
        return Err("its credentials lack AWS_ACCESS_KEY_ID or AWS_SECRET_ACCESS_KEY".to_owned());
    };
    install_tls();
    let is_plain = option("endpoint").is_some_and(|url| url.starts_with("http://"));
    // Without TLS the host needs no certificates, which a container may lack.
    let client =
        ClientOptions::new().with_allow_http(is_plain).with_no_system_certificates(is_plain);
    let retry_timeout = Duration::from_secs(60);
    let mut builder = AmazonS3Builder::new()
        .with_bucket_name(bucket)
        .with_region(option("region").unwrap_or("us-east-1"))
        .with_access_key_id(id)
        .with_secret_access_key(secret)
        .with_retry(RetryConfig { max_retries: RETRIES, retry_timeout, ..Default::default() })
        .with_client_options(client.with_timeout(super::ANSWER_WITHIN));
    if let Some(endpoint) = option("endpoint") {
        builder = builder.with_endpoint(endpoint);
    }
    if let Some(token) = key("AWS_SESSION_TOKEN") {
        builder = builder.with_token(token);
    }
    let store = builder.build().map_err(|error| super::cause(&error))?;
    Ok((Arc::new(PrefixStore::new(store, prefix)), None))
}

/// The keys in the environment, or in a file of `name = value` lines: AWS's own file, or systemd's.
fn keys(place: &str) -> Result<BTreeMap<String, String>, String> {
    const NAMES: [&str; 3] = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"];
    let text = match place {
        "env" => NAMES
            .map(|name| format!("{name}={}\n", std::env::var(name).unwrap_or_default()))
            .concat(),
        file => ashlar_env::text::read(file.as_ref())
            .map_err(|error| format!("cannot read its credentials: {error}"))?,
    };
    let mut keys = BTreeMap::new();
    for (name, value) in text.lines().filter_map(|line| line.split_once('=')) {
        let name = name.trim().trim_start_matches("export ").to_ascii_uppercase();
        let value = value.trim().trim_matches(['"', '\'']);
        if !NAMES.contains(&name.as_str()) {
            continue;
        }
        if !value.bytes().all(|c| c.is_ascii_graphic() || c == b' ') {
            return Err(format!("{name} has characters that no key has"));
        }
        if keys.insert(name, value.to_owned()).is_some() {
            return Err("its credentials hold several profiles; keep one".to_owned());
        }
    }
    Ok(keys)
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
            ("gs://b".to_owned(), "give a folder"),
        ] {
            let said = open(&text).unwrap_err().to_string();
            assert!(said.contains(wanted) && !said.contains("hunter2"), "{said}");
        }
    }

    #[test]
    fn keys_are_read_as_aws_and_shells_write_them() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let read = |text: &str| {
            std::fs::write(&file, text).unwrap();
            keys(file.path().to_str().unwrap()).map(|keys| keys.into_values().collect::<Vec<_>>())
        };
        let aws = "[default]\r\naws_access_key_id = a\r\naws_secret_access_key = b=\r\n";
        assert_eq!(read(aws).unwrap(), ["a", "b="]);
        assert_eq!(
            read("export AWS_ACCESS_KEY_ID='a'\nAWS_SECRET_ACCESS_KEY=\"b\"").unwrap(),
            ["a", "b"]
        );
        assert!(read(&aws.repeat(2)).unwrap_err().contains("several profiles"));
    }
}
