//! The dry run of a command that would write over the content of volumes.

use ashlar_admin::{Failure, wait};
use serde::Serialize;

use crate::connect::ZoneClient;
use crate::render::Show;
use crate::size;

/// The volumes whose content a command would destroy.
#[derive(Debug, Serialize)]
pub struct ErasurePlan {
    dry_run: bool,
    volumes: Vec<ErasedVolume>,
}

#[derive(Debug, Serialize)]
struct ErasedVolume {
    id: String,
    name: String,
    size_bytes: u64,
}

impl ErasurePlan {
    /// Finds the volumes with these ids or names.
    ///
    /// # Errors
    /// If one of them does not exist, or its zone does not answer.
    pub fn of(zone: &ZoneClient, volumes: &[String]) -> Result<Self, Failure> {
        let find = |volume: &String| {
            let found = wait::show(zone, volume)?.volume.unwrap_or_default();
            let size_bytes = found.geometry.unwrap_or_default().size_bytes;
            Ok(ErasedVolume { id: found.id, name: found.name, size_bytes })
        };
        Ok(Self {
            dry_run: true,
            volumes: volumes.iter().map(find).collect::<Result<_, Failure>>()?,
        })
    }
}

impl Show for ErasurePlan {
    fn table(&self) -> String {
        let line = |ErasedVolume { id, name, size_bytes }: &ErasedVolume| {
            format!(
                "dry run: the content of {name} {id} ({}) would be overwritten; `ashlar snapshot create {id}` saves it first",
                size::show(*size_bytes)
            )
        };
        self.volumes.iter().map(line).collect::<Vec<_>>().join("\n")
    }
}
