//! The last known members of the zone's control plane, saved in the node's folder.
//!
//! The node tries them before those in its configuration, which may all have been replaced since it
//! was written. The list is only a hint: the node finds the leader by asking. A damaged file is
//! ignored.

use crate::hint;
use serde::{Deserialize, Serialize};
use std::io;
use std::path::Path;

/// Name of the file in the node's folder.
const NAME: &str = "members.toml";

#[derive(Debug, Serialize, Deserialize)]
struct KnownMemberList {
    addresses: Vec<String>,
}

/// Loads the saved list of `ip:port`; empty if there is none that can be used.
pub(crate) fn load(folder: &Path) -> Vec<String> {
    hint::load(folder, NAME).map_or_else(Vec::new, |list: KnownMemberList| list.addresses)
}

/// Saves the list.
///
/// # Errors
/// If the disk fails; the previous list is still there.
pub(crate) fn save(folder: &Path, addresses: &[String]) -> io::Result<()> {
    hint::save(folder, NAME, KnownMemberList { addresses: addresses.to_vec() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn a_list_comes_back_and_a_damaged_one_is_none() {
        let folder = tempfile::tempdir().unwrap();
        assert!(load(folder.path()).is_empty());
        let members = vec!["127.0.0.1:1".to_owned(), "127.0.0.2:1".to_owned()];
        save(folder.path(), &members).unwrap();
        assert_eq!(load(folder.path()), members);
        fs::write(folder.path().join(NAME), "version = 1\nno").unwrap();
        assert!(load(folder.path()).is_empty());
        fs::write(folder.path().join(NAME), "version = 2\naddresses = []").unwrap();
        assert!(load(folder.path()).is_empty());
    }
}
