//! A backup of a zone's control plane: the state of one member, and its keys.
//!
//! The file is a line that names its version, a CRC-32C of the rest (little-endian), and a protobuf message.

use crate::fatal::MemberError;
use crate::options::MemberOptions;
use crate::raft::storage::MemberDisks;
use crate::zone::Zone;
use ashlar_zone_raft::{PersistentState, RaftOptions, StartMode};
use prost::Message;
use std::collections::BTreeMap;

const FIRST_LINE: &[u8] = b"ashlar backup 1\n";

/// The content of a backup.
#[derive(Clone, PartialEq, Message)]
#[prost(skip_debug)]
pub struct ZoneBackup {
    /// The name of the zone.
    #[prost(string, tag = "1")]
    pub zone: String,
    /// `ip:port` of each member.
    #[prost(btree_map = "uint64, string", tag = "2")]
    pub members: BTreeMap<u64, String>,
    /// The higher of Raft's index and term.
    #[prost(uint64, tag = "3")]
    pub position: u64,
    /// As in a snapshot of Raft.
    #[prost(bytes = "vec", tag = "4")]
    state: Vec<u8>,
    /// The next three are the files `ca.crt`, `ca.key` and `policy`; empty without an authority.
    #[prost(string, tag = "5")]
    pub authorities: String,
    /// The file `ca.key`.
    #[prost(string, tag = "6")]
    pub authority_key: String,
    /// The file `policy`.
    #[prost(string, tag = "7")]
    pub policy: String,
}

impl std::fmt::Debug for ZoneBackup {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ZoneBackup").field("zone", &self.zone).finish_non_exhaustive()
    }
}

impl ZoneBackup {
    pub(crate) fn of(zone: &Zone) -> Self {
        Self {
            zone: zone.id().to_string(),
            members: zone.members().addresses,
            position: zone.applied.0.max(zone.role.term),
            state: zone.state.to_snapshot(),
            ..Default::default()
        }
    }

    /// The bytes of its file.
    pub fn to_file(&self) -> Vec<u8> {
        let body = self.encode_to_vec();
        [FIRST_LINE, &crc32c::crc32c(&body).to_le_bytes(), &body].concat()
    }

    /// Parses a file.
    ///
    /// # Errors
    /// It is no backup, is damaged, or comes from a later release.
    pub fn from_file(file: &[u8]) -> Result<Self, &'static str> {
        let rest =
            file.strip_prefix(FIRST_LINE).ok_or("it is no backup, or one of a later release")?;
        let whole = rest
            .split_first_chunk()
            .filter(|(sum, body)| u32::from_le_bytes(**sum) == crc32c::crc32c(body));
        whole
            .and_then(|(_, body)| Self::decode(body).ok())
            .ok_or("the backup is damaged or incomplete")
    }

    /// Makes empty disks those of a member with this state. It must be rescued before it starts.
    ///
    /// # Errors
    /// A disk failed.
    pub fn unpack(self, options: &MemberOptions, disks: MemberDisks) -> Result<(), MemberError> {
        let id = options.raft.id;
        let raft =
            RaftOptions { start: StartMode::Bootstrap, voters: vec![id], ..options.raft.clone() };
        let mut persistent = PersistentState::open(&raft, disks.log, disks.snapshots)?;
        // Each call jumps as far as a rescue, and the zone may have had some. Nodes ignore a leader with a lower term.
        while persistent.force_new_cluster(id, Vec::new())? < self.position {}
        persistent.force_new_cluster(id, self.state)?;
        Ok(())
    }
}
