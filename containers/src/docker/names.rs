//! The names of the volumes that this host has seen, each an empty file.
//!
//! Docker takes any error of `Get` for "no such volume", and then gives the container an empty local one. So these
//! names are answered for while the control plane is away.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

#[derive(Debug)]
pub(super) struct KnownNames(PathBuf);

impl KnownNames {
    /// No volume's name begins with a dot.
    pub(super) fn below(folder: &Path) -> Self {
        Self(folder.join(".names"))
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.0.join(name).is_file()
    }

    pub(super) fn all(&self) -> BTreeSet<String> {
        super::names_in(&self.0).collect()
    }

    pub(super) fn set(&self, name: &str, exists: bool) {
        let outcome = match (self.has(name), exists) {
            (false, true) => {
                fs::create_dir_all(&self.0).and_then(|()| fs::write(self.0.join(name), ""))
            }
            (true, false) => fs::remove_file(self.0.join(name)),
            _ => Ok(()),
        };
        if let Err(error) = outcome {
            tracing::warn!(%error, name, "cannot remember whether the volume exists");
        }
    }
}
