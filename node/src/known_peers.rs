//! The last known nodes of the zone, saved in the node's folder.
//!
//! A node that starts while the control plane is down finds its peers here and serves: I/O does not
//! depend on the control plane (design.md section 2). The list is only a hint: a peer proves its
//! identity in its hello, and chunk configurations tell what it holds. A damaged file is ignored.

use crate::hint;
use ashlar_types::message::cluster::PeerAddress;
use ashlar_types::{NodeId, StoreId};
use serde::{Deserialize, Serialize};
use std::io;
use std::path::Path;

/// Name of the file in the node's folder.
const NAME: &str = "peers.toml";

#[derive(Debug, Serialize, Deserialize)]
struct PeerList {
    #[serde(default)]
    peer: Vec<PeerEntry>,
}

#[derive(Debug, Serialize, Deserialize)]
struct PeerEntry {
    node: u32,
    store: String,
    primary_address: String,
    replication_address: String,
}

/// Loads the saved list; empty if there is none that can be used.
pub(crate) fn load(folder: &Path) -> Vec<PeerAddress> {
    let list: Option<PeerList> = hint::load(folder, NAME);
    list.into_iter().flat_map(|list| list.peer).filter_map(PeerEntry::parsed).collect()
}

/// Saves the list.
///
/// # Errors
/// If the disk fails; the previous list is still there.
pub(crate) fn save(folder: &Path, peers: &[PeerAddress]) -> io::Result<()> {
    hint::save(folder, NAME, PeerList { peer: peers.iter().map(PeerEntry::from).collect() })
}

impl PeerEntry {
    fn parsed(self) -> Option<PeerAddress> {
        let store: StoreId = self.store.parse().ok()?;
        (self.node != 0).then_some(PeerAddress {
            node: NodeId(self.node),
            store,
            primary_address: self.primary_address,
            replication_address: self.replication_address,
        })
    }
}

impl From<&PeerAddress> for PeerEntry {
    fn from(peer: &PeerAddress) -> Self {
        Self {
            node: peer.node.0,
            store: peer.store.to_string(),
            primary_address: peer.primary_address.clone(),
            replication_address: peer.replication_address.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn a_list_comes_back_and_a_damaged_one_is_none() {
        let folder = tempfile::tempdir().unwrap();
        assert!(load(folder.path()).is_empty());
        let peers = vec![PeerAddress {
            node: NodeId(2),
            store: StoreId(77),
            primary_address: "127.1.1.2:7000".into(),
            replication_address: "127.2.1.2:7000".into(),
        }];
        save(folder.path(), &peers).unwrap();
        assert_eq!(load(folder.path()), peers);
        save(folder.path(), &[]).unwrap();
        assert!(load(folder.path()).is_empty());
        fs::write(folder.path().join(NAME), "version = 1\n[[peer]]\nno").unwrap();
        assert!(load(folder.path()).is_empty());
        fs::write(folder.path().join(NAME), "version = 2").unwrap();
        assert!(load(folder.path()).is_empty());
    }
}
