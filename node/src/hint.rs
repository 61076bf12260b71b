//! Small files in a node's folder that cache what it last learned about other processes. They are
//! replaced atomically and durably. A damaged file, or one of another version, is ignored, because
//! its content is only a starting point.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::fs;
use std::io;
use std::path::Path;

/// Version of the files; any other is ignored.
const VERSION: u32 = 1;

#[derive(Serialize, Deserialize)]
struct HintFile<T> {
    version: u32,
    #[serde(flatten)]
    content: T,
}

/// Parsed before the content, whose format depends on the version.
#[derive(Deserialize)]
struct HintVersion {
    version: u32,
}

/// Loads the content last saved under `name`; `None` if there is none or it cannot be used.
pub(crate) fn load<T: DeserializeOwned>(folder: &Path, name: &str) -> Option<T> {
    let path = folder.join(name);
    let text = match fs::read_to_string(&path) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return None,
        Err(error) => {
            tracing::warn!(
                path = %path.display(), %error,
                "cannot read a cache file; continuing without it"
            );
            return None;
        }
    };
    match parse(&text) {
        Ok(content) => Some(content),
        Err(error) => {
            tracing::warn!(
                path = %path.display(), %error,
                "ignoring a damaged or outdated cache file"
            );
            None
        }
    }
}

fn parse<T: DeserializeOwned>(text: &str) -> Result<T, Box<dyn std::error::Error>> {
    let HintVersion { version } = toml::from_str(text)?;
    if version != VERSION {
        return Err(format!("file version {version} is not supported, expected {VERSION}").into());
    }
    Ok(toml::from_str::<HintFile<T>>(text)?.content)
}

/// Replaces the content saved under `name`. A crash leaves the old content or the new one.
///
/// # Errors
/// If the disk fails; the old content is still there.
pub(crate) fn save<T: Serialize>(folder: &Path, name: &str, content: T) -> io::Result<()> {
    let versioned = HintFile { version: VERSION, content };
    let text = toml::to_string(&versioned).map_err(io::Error::other)?;
    ashlar_env::file::replace(&folder.join(name), text.as_bytes())
}
