//! The keys of a bucket. They are read for every request, so a file that is renewed in time never expires.

use crate::repository::lock;
use object_store::CredentialProvider;
use object_store::aws::AwsCredential;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

const NAMES: [&str; 3] = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"];

/// The keys in a file, or in the environment.
#[derive(Debug)]
pub(super) struct BucketKeys {
    place: String,
    last: Mutex<Arc<AwsCredential>>,
}

impl BucketKeys {
    pub(super) fn at(place: &str) -> Result<Self, String> {
        Ok(Self { place: place.to_owned(), last: Mutex::new(Arc::new(read(place)?)) })
    }

    /// The last keys that could be read: the file may be half written.
    pub(super) fn current(&self) -> Arc<AwsCredential> {
        let read = read(&self.place);
        let mut last = lock(&self.last);
        if let Ok(keys) = read {
            *last = Arc::new(keys);
        }
        Arc::clone(&last)
    }
}

#[async_trait::async_trait]
impl CredentialProvider for BucketKeys {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        Ok(self.current())
    }
}

fn read(place: &str) -> Result<AwsCredential, String> {
    let values = match place {
        "env" => NAMES.map(|name| std::env::var(name).ok()),
        file => parse(
            &ashlar_env::text::read(file.as_ref())
                .map_err(|error| format!("cannot read its credentials: {error}"))?,
        )?,
    };
    for (name, value) in NAMES.iter().zip(&values) {
        if value.iter().flat_map(|text| text.bytes()).any(|c| !c.is_ascii_graphic() && c != b' ') {
            return Err(format!("{name} has characters that no key has"));
        }
    }
    match values.map(|value| value.filter(|value| !value.is_empty())) {
        [Some(key_id), Some(secret_key), token] => Ok(AwsCredential { key_id, secret_key, token }),
        _ => Err("its credentials lack AWS_ACCESS_KEY_ID or AWS_SECRET_ACCESS_KEY".to_owned()),
    }
}

/// The values of [`NAMES`] in `name = value` lines: AWS's own file, or systemd's.
fn parse(text: &str) -> Result<[Option<String>; 3], String> {
    let mut keys = BTreeMap::new();
    for (name, value) in text.lines().filter_map(|line| line.split_once('=')) {
        let name = name.trim().trim_start_matches("export ").to_ascii_uppercase();
        if NAMES.contains(&name.as_str()) && keys.insert(name, value_of(value.trim())).is_some() {
            return Err("its credentials hold several profiles; keep one".to_owned());
        }
    }
    Ok(NAMES.map(|name| keys.remove(name).map(str::to_owned)))
}

/// Without its quotes, and without a comment: `#` or `;` after a blank.
fn value_of(text: &str) -> &str {
    let quoted = |quote: char| Some(text.strip_prefix(quote)?.split_once(quote)?.0);
    quoted('"').or_else(|| quoted('\'')).unwrap_or_else(|| {
        let ends = [" #", " ;", "\t#", "\t;"].into_iter().filter_map(|mark| text.find(mark));
        ends.min().map_or(text, |end| text.split_at(end).0).trim_end()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_read_as_aws_and_shells_write_them() {
        let read =
            |text: &str| parse(text).map(|keys| keys.into_iter().flatten().collect::<Vec<_>>());
        let aws = "[default]\r\naws_access_key_id = a\r\naws_secret_access_key = b=\r\n";
        assert_eq!(read(aws).unwrap(), ["a", "b="]);
        let shell = "export AWS_ACCESS_KEY_ID='a' # old\nAWS_SECRET_ACCESS_KEY=\"b #\"";
        assert_eq!(read(shell).unwrap(), ["a", "b #"]);
        let noted = "# aws_access_key_id = x\naws_access_key_id = a#1  # new\naws_secret_access_key = b\t; ";
        assert_eq!(read(noted).unwrap(), ["a#1", "b"]);
        assert!(read(&aws.repeat(2)).unwrap_err().contains("several profiles"));
    }

    #[test]
    fn renewed_keys_are_used_at_once_and_a_half_written_file_is_not() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let write = |id: &str| {
            std::fs::write(&file, format!("AWS_SECRET_ACCESS_KEY=s\nAWS_ACCESS_KEY_ID={id}"))
                .unwrap();
        };
        write("first");
        let keys = BucketKeys::at(file.path().to_str().unwrap()).unwrap();
        for id in ["second", ""] {
            write(id);
            assert_eq!(keys.current().key_id, "second");
        }
    }
}
