//! The state file of a run: what to undo if the run is killed.
//!
//! Each fault is recorded before it is injected. The file is append-only with one JSON value per line, so a line
//! truncated by a crash or a full disk describes something that was not done. It is locked during a run or cleanup, and
//! deleted when nothing is left to undo.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{Read, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::Context;
use serde::{Deserialize, Serialize};

use crate::region::faults::ProcessFault;

/// How often the file is reopened if another run deletes it at that moment.
const TRIES: usize = 3;

/// One line.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum UndoEntry {
    /// A fault is about to be injected.
    Fault { id: u64, injury: ProcessFault },
    /// It is healed.
    Healed { id: u64 },
    /// A volume is about to be created.
    Volume { name: String },
    /// It is created.
    Created { name: String, id: String },
    /// It is deleted.
    Deleted { name: String },
    /// Volumes whose names have this prefix are about to be created.
    Crowd { zone: String, prefix: String },
    /// Members are about to be added at this address.
    Member { zone: String, address: String },
    /// The other entries are about this region.
    Region { identity: String },
}

/// What is still to be undone.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UndoLog {
    /// Faults, by the number that the file gives them.
    pub faults: BTreeMap<u64, ProcessFault>,
    /// Names of volumes.
    pub volumes: Vec<String>,
    /// Their ids, by name; without those whose creation was not confirmed.
    pub ids: BTreeMap<String, String>,
    /// Zones with further volumes, and the prefix of their names.
    pub crowds: Vec<(String, String)>,
    /// Zones that may have a further member, and its address.
    pub members: Vec<(String, String)>,
    /// Identity of the region, if several can use this file.
    pub region: Option<String>,
}

impl UndoLog {
    /// Whether there is nothing to undo.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        let Self { faults, volumes, crowds, members, .. } = self;
        faults.is_empty() && volumes.is_empty() && crowds.is_empty() && members.is_empty()
    }

    fn of(text: &str) -> Self {
        let mut left = Self::default();
        for entry in text.lines().filter_map(|line| serde_json::from_str(line).ok()) {
            left.add(entry);
        }
        left
    }

    fn add(&mut self, entry: UndoEntry) {
        match entry {
            UndoEntry::Fault { id, injury } => {
                self.faults.insert(id, injury);
            }
            UndoEntry::Healed { id } => {
                self.faults.remove(&id);
            }
            UndoEntry::Volume { name } => self.volumes.push(name),
            UndoEntry::Created { name, id } => {
                self.ids.insert(name, id);
            }
            UndoEntry::Deleted { name } => {
                self.volumes.retain(|volume| *volume != name);
                self.ids.remove(&name);
            }
            UndoEntry::Crowd { zone, prefix } => self.crowds.push((zone, prefix)),
            UndoEntry::Member { zone, address } => self.members.push((zone, address)),
            UndoEntry::Region { identity } => self.region = Some(identity),
        }
    }
}

/// The open state file.
#[derive(Debug)]
pub struct UndoFile {
    file: File,
    path: PathBuf,
    next: u64,
    /// The parsed content of the file.
    left: UndoLog,
}

impl UndoFile {
    /// Opens the file and locks it; creates it if there is none. Returns `None` if another run has
    /// it.
    ///
    /// # Errors
    /// If the file cannot be opened or read.
    pub fn open(path: &Path) -> anyhow::Result<Option<(Self, UndoLog)>> {
        let what = || format!("open {}", path.display());
        if let Some(folder) = path.parent() {
            fs::create_dir_all(folder).with_context(what)?;
        }
        for _ in 0..TRIES {
            let mut options = OpenOptions::new();
            let mut file =
                options.read(true).append(true).create(true).open(path).with_context(what)?;
            match file.try_lock() {
                Ok(()) => {}
                Err(TryLockError::WouldBlock) => return Ok(None),
                Err(TryLockError::Error(error)) => return Err(error).with_context(what),
            }
            // The run that had the lock may have deleted the file at its end.
            let number = file.metadata().with_context(what)?.ino();
            if !fs::metadata(path).is_ok_and(|there| there.ino() == number) {
                continue;
            }
            let mut text = String::new();
            file.read_to_string(&mut text).with_context(what)?;
            let left = UndoLog::of(&text);
            let next = left.faults.last_key_value().map_or(0, |(id, _)| id + 1);
            let undo = Self { file, path: path.to_owned(), next, left: left.clone() };
            return Ok(Some((undo, left)));
        }
        Ok(None)
    }

    /// Records a fault that is about to be injected; returns its number.
    ///
    /// # Errors
    /// If the file cannot be written. The fault must not be injected then.
    pub fn fault(&mut self, injury: &ProcessFault) -> anyhow::Result<u64> {
        let id = self.next;
        self.write(UndoEntry::Fault { id, injury: injury.clone() })?;
        self.next += 1;
        Ok(id)
    }

    /// Records that a fault is healed.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn healed(&mut self, id: u64) -> anyhow::Result<()> {
        self.write(UndoEntry::Healed { id })
    }

    /// Records a volume that is about to be created.
    ///
    /// # Errors
    /// If the file cannot be written. The volume must not be created then.
    pub fn volume(&mut self, name: &str) -> anyhow::Result<()> {
        self.write(UndoEntry::Volume { name: name.to_owned() })
    }

    /// Records the id of a volume that has been created.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn created(&mut self, name: &str, id: &str) -> anyhow::Result<()> {
        self.write(UndoEntry::Created { name: name.to_owned(), id: id.to_owned() })
    }

    /// The id of a volume; its name if its creation was not confirmed.
    #[must_use]
    pub fn id_or_name<'a>(&'a self, name: &'a str) -> &'a str {
        self.left.ids.get(name).map_or(name, String::as_str)
    }

    /// What is still to be undone.
    #[must_use]
    pub const fn left(&self) -> &UndoLog {
        &self.left
    }

    /// Records that volumes whose names have this prefix are about to be created.
    pub(crate) fn crowd(&mut self, zone: &str, prefix: &str) -> anyhow::Result<()> {
        self.write(UndoEntry::Crowd { zone: zone.to_owned(), prefix: prefix.to_owned() })
    }

    /// Records that members are about to be added at this address.
    pub(crate) fn member(&mut self, zone: &str, address: &str) -> anyhow::Result<()> {
        self.write(UndoEntry::Member { zone: zone.to_owned(), address: address.to_owned() })
    }

    /// Records which region the run is about.
    pub(crate) fn region(&mut self, identity: &str) -> anyhow::Result<()> {
        self.write(UndoEntry::Region { identity: identity.to_owned() })
    }

    /// Records that a volume is deleted.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn deleted(&mut self, name: &str) -> anyhow::Result<()> {
        self.write(UndoEntry::Deleted { name: name.to_owned() })
    }

    /// Deletes the file, as nothing is left to undo.
    ///
    /// # Errors
    /// If the file cannot be deleted.
    pub fn remove(&self) -> anyhow::Result<()> {
        let deleted = fs::remove_file(&self.path);
        deleted.with_context(|| format!("delete {}", self.path.display()))?;
        // Succeeds if nothing else is in the folder, which was made for the file then.
        self.path.parent().map(fs::remove_dir).transpose().ok();
        Ok(())
    }

    fn write(&mut self, entry: UndoEntry) -> anyhow::Result<()> {
        // The line feed comes first: the line before may have been truncated.
        let line = format!("\n{}", serde_json::to_string(&entry).context("render an entry")?);
        let written = self.file.write_all(line.as_bytes()).and_then(|()| self.file.sync_data());
        written.with_context(|| format!("write {}", self.path.display()))?;
        self.left.add(entry);
        Ok(())
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::region::faults::Fault;
    use std::time::Duration;

    /// Opens a file whose run has ended. Child processes of other tests share its lock briefly, until they exec.
    pub(crate) fn open_again(path: &Path) -> (UndoFile, UndoLog) {
        for _ in 0..6_000 {
            if let Some(opened) = UndoFile::open(path).unwrap() {
                return opened;
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        panic!("it is still locked");
    }

    fn injury(process: &str) -> ProcessFault {
        ProcessFault { process: process.to_owned(), fault: Fault::Kill }
    }

    #[test]
    fn a_killed_run_leaves_what_was_not_undone() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("region/chaos.jsonl");
        let (mut undo, left) = UndoFile::open(&path).unwrap().unwrap();
        assert!(left.is_empty());
        undo.volume("chaos-1").unwrap();
        undo.created("chaos-1", "a-1").unwrap();
        undo.volume("chaos-2").unwrap();
        assert_eq!(undo.id_or_name("chaos-2"), "chaos-2");
        undo.created("chaos-2", "a-2").unwrap();
        let first = undo.fault(&injury("node-1")).unwrap();
        undo.fault(&injury("node-2")).unwrap();
        undo.healed(first).unwrap();
        undo.deleted("chaos-1").unwrap();
        assert_eq!(undo.left().volumes, ["chaos-2"]);
        assert!(UndoFile::open(&path).unwrap().is_none(), "another run has it");
        drop(undo);
        let mut file = OpenOptions::new().append(true).open(&path).unwrap();
        file.write_all(b"\n{\"fault\":{\"id\":2,\"inj").unwrap();
        drop(file);

        let (mut undo, left) = open_again(&path);
        assert_eq!(left.faults, BTreeMap::from([(1, injury("node-2"))]));
        assert_eq!(left.volumes, ["chaos-2"]);
        assert_eq!((undo.id_or_name("chaos-2"), left.ids.len()), ("a-2", 1));
        assert_eq!(undo.fault(&injury("node-3")).unwrap(), 2);
        drop(undo);
        let (undo, left) = open_again(&path);
        assert_eq!(left.faults.len(), 2, "the line after the torn one counts");
        undo.remove().unwrap();
        assert!(!folder.path().join("region").exists());
    }

    #[test]
    fn a_fault_is_on_record_behind_a_line_that_a_full_disk_has_cut_short() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("undo");
        let (mut undo, _) = UndoFile::open(&path).unwrap().unwrap();
        undo.file.write_all(b"\n{\"fault\":{\"id\":0,\"inj").unwrap();
        undo.fault(&injury("node-1")).unwrap();
        drop(undo);
        let (_, left) = open_again(&path);
        assert_eq!(left.faults, BTreeMap::from([(0, injury("node-1"))]));
    }
}
