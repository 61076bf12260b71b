//! Puts one node's disk into another node.
//!
//! A copy of the store is used, so that the first node keeps running. The target node's own store is set aside, and a
//! marker file identifies the copy no matter when the run is killed.

use std::fs;

use anyhow::Context;
use nix::fcntl::{RenameFlags, renameat2};

use super::{FaultyDisk, STORE, command};

/// The store that is not in use.
const ASIDE: &str = ".chaos-aside";

/// Marker present only in the copy. Holds the superblock as it was copied.
const MARK: &str = ".chaos-foreign";

const SUPER: &str = "super";

/// A node creates it when it opens a store (docs/internals/disk.md).
const LOCK: &str = ".lock";

impl FaultyDisk {
    /// The disk of another node of the same zone, whose name differs only in the number, with that node's own store.
    pub(super) fn neighbour(&self) -> anyhow::Result<Self> {
        let kind = |disk: &Self| Some(disk.folder.to_str()?.rsplit_once('-')?.0.to_owned());
        // A foreign store there may be a copy of this disk's store, which this node would accept.
        let has_own = |disk: &Self| disk.store().join(LOCK).exists() && !disk.has_foreign_store();
        let all = self.folder.parent().map(Self::all_in).unwrap_or_default().into_iter();
        let mut others =
            all.filter(|other| other.folder != self.folder && kind(other) == kind(self));
        others.find(has_own).context("no other node of the zone has its own store on a disk")
    }

    /// Replaces its store with a copy of the store on another disk. `kill` kills its node just before.
    pub(super) fn put_in_store_of(
        &self,
        other: &Self,
        kill: impl FnOnce() -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        other.open()?;
        self.take_own_store_back()?;
        let (root, copy) = (self.open()?, self.folder.join(ASIDE));
        let [from, to] = [&other.store(), &copy].map(|path| path.display().to_string());
        // The other node runs, and may remove a file between its listing and its copy.
        let copy_all = || command::run(&["cp", "-RT", "--sparse=always", &from, &to], "");
        copy_all().or_else(|_| copy_all())?;
        fs::remove_file(copy.join(LOCK)).context("delete the lock of the copy")?;
        fs::copy(copy.join(SUPER), copy.join(MARK)).context("mark the copy")?;
        nix::unistd::syncfs(&root).context("sync the disk")?;
        kill()?;
        self.exchange_stores()
    }

    fn has_foreign_store(&self) -> bool {
        self.store().join(MARK).exists()
    }

    /// Whether the node has accepted the copy as its own store: a start writes the superblock.
    pub(super) fn is_foreign_store_used(&self) -> bool {
        let [before, now] = [MARK, SUPER].map(|name| fs::read(self.store().join(name)).ok());
        before.is_some() && before != now
    }

    /// Whether its node has tried to open the copy.
    pub(super) fn is_foreign_store_opened(&self) -> bool {
        [MARK, LOCK].iter().all(|name| self.store().join(name).exists())
    }

    /// Deletes the copy, if there is one. Returns whether it had replaced the node's own store.
    pub(super) fn take_own_store_back(&self) -> anyhow::Result<bool> {
        if !self.is_mounted() {
            return Ok(false);
        }
        let was_foreign = self.has_foreign_store();
        if was_foreign {
            self.exchange_stores()?;
        }
        // The node's own store has just been moved away, or was never there.
        let copy = self.folder.join(ASIDE);
        if copy.exists() {
            fs::remove_dir_all(copy).context("delete the copy of another store")?;
        }
        Ok(was_foreign)
    }

    fn exchange_stores(&self) -> anyhow::Result<()> {
        let root = self.open()?;
        let exchanged = renameat2(&root, STORE, &root, ASIDE, RenameFlags::RENAME_EXCHANGE);
        exchanged.context("swap the stores")?;
        root.sync_all().context("sync the disk")
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::Mounted;
    use super::*;

    #[test]
    fn a_node_has_its_own_store_again_after_healing_and_after_a_new_mount() {
        let Some((own, other)) = Mounted::new().zip(Mounted::new()) else { return };
        let (own, other) = (&own.disk, &other.disk);
        for (disk, name) in [(own, "own"), (other, "other")] {
            fs::create_dir(disk.store()).unwrap();
            for file in ["super", LOCK] {
                fs::write(disk.store().join(file), name).unwrap();
            }
        }
        let content = || fs::read_to_string(own.store().join("super")).unwrap();
        own.put_in_store_of(other, || Ok(())).unwrap();
        assert_eq!((content().as_str(), own.is_foreign_store_opened()), ("other", false));
        fs::write(own.store().join(LOCK), "").unwrap();
        assert!(own.is_foreign_store_opened() && !own.is_foreign_store_used());
        fs::write(own.store().join(SUPER), "started").unwrap();
        assert!(own.is_foreign_store_used());
        assert_eq!([(); 2].map(|()| own.take_own_store_back().unwrap()), [true, false]);
        assert_eq!(content(), "own");
        own.put_in_store_of(other, || Ok(())).unwrap();
        own.mount().unwrap();
        assert_eq!((content().as_str(), own.folder.join(ASIDE).exists()), ("own", false));
    }

    #[test]
    fn a_neighbour_is_a_node_of_the_same_zone() {
        let folder = tempfile::tempdir().unwrap();
        let disk = |name: &str| FaultyDisk::at(folder.path().join(name));
        for one in ["a-member-1", "a-node-1", "a-node-2", "b-node-1"].map(disk) {
            fs::create_dir_all(one.store()).unwrap();
            fs::write(one.store().join(LOCK), "").and_then(|()| fs::write(one.image, "")).unwrap();
        }
        assert_eq!(disk("a-node-2").neighbour().unwrap(), disk("a-node-1"));
        assert!(disk("b-node-1").neighbour().is_err());
        fs::write(disk("a-node-1").store().join(MARK), "").unwrap();
        assert!(disk("a-node-2").neighbour().is_err(), "it would get a copy of its own store");
    }
}
