//! Ids. Each kind is a type of its own, so that one cannot be passed for another.

use core::fmt;
use core::str::FromStr;
use thiserror::Error;

/// Why a text is not a valid id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum IdError {
    /// A zone name is 1 to 8 of `a-z`, `0-9`.
    #[error("a zone name has 1 to 8 characters of a-z and 0-9")]
    Zone,
    /// A volume id is `vol-<zone>-<32 hex digits>`.
    #[error("a volume id has the form vol-<zone>-<32 hex digits>")]
    Volume,
    /// A node id is a number, or `node-<number>`.
    #[error("a node id is a number from 1 to 4294967295, or node-<number>")]
    Node,
    /// A store id is 32 hex digits.
    #[error("a store id has 32 hex digits")]
    Store,
}

/// Name of a zone (a failure domain with its own nodes and control plane): 1 to 8 characters of
/// `a-z0-9`, padded with zero bytes. Never empty once parsed; only the default value is.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ZoneId([u8; 8]);

impl ZoneId {
    /// The cell that holds regional volumes.
    pub const REGIONAL: Self = Self(*b"regional");

    /// The eight bytes used in frames and on disk.
    #[must_use]
    pub const fn to_bytes(self) -> [u8; 8] {
        self.0
    }

    /// Parses the eight bytes of a frame or disk record.
    ///
    /// # Errors
    /// [`IdError::Zone`] if they are not a padded zone name.
    pub fn from_bytes(bytes: [u8; 8]) -> Result<Self, IdError> {
        let len = bytes.iter().position(|b| *b == 0).unwrap_or(bytes.len());
        let (name, rest) = bytes.split_at(len);
        let good = name.iter().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit());
        if len == 0 || !good || rest.iter().any(|b| *b != 0) {
            return Err(IdError::Zone);
        }
        Ok(Self(bytes))
    }
}

impl FromStr for ZoneId {
    type Err = IdError;
    fn from_str(text: &str) -> Result<Self, IdError> {
        let mut bytes = [0_u8; 8];
        let raw = text.as_bytes();
        bytes.get_mut(..raw.len()).ok_or(IdError::Zone)?.copy_from_slice(raw);
        Self::from_bytes(bytes)
    }
}

impl fmt::Display for ZoneId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().take_while(|b| **b != 0).try_for_each(|b| write!(f, "{}", char::from(*b)))
    }
}

impl fmt::Debug for ZoneId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

/// Id of a volume: its zone, so that routing needs no directory, and a UUID version 7, so that ids
/// sort by time of creation. Text form: `vol-<zone>-<32 hex digits>`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct VolumeId {
    /// The zone that holds every replica of the volume.
    pub zone: ZoneId,
    /// UUID v7 as a big-endian number.
    pub uuid: u128,
}

impl fmt::Display for VolumeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "vol-{}-{:032x}", self.zone, self.uuid)
    }
}

impl fmt::Debug for VolumeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

impl FromStr for VolumeId {
    type Err = IdError;
    fn from_str(text: &str) -> Result<Self, IdError> {
        let (zone, hex) = text
            .strip_prefix("vol-")
            .and_then(|rest| rest.rsplit_once('-'))
            .ok_or(IdError::Volume)?;
        let uuid = from_hex(hex).ok_or(IdError::Volume)?;
        Ok(Self { zone: zone.parse()?, uuid })
    }
}

/// Position of a chunk in its volume, from 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ChunkIndex(pub u32);

/// A fixed-size piece of a volume: the unit of replication, election and re-mirroring.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ChunkId {
    /// The volume.
    pub volume: VolumeId,
    /// Its position in the volume.
    pub index: ChunkIndex,
}

impl fmt::Display for ChunkId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.volume, self.index.0)
    }
}

impl fmt::Debug for ChunkId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

/// Number of a storage node in its zone, set in the node's configuration. Never 0.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeId(pub u32);

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "node-{}", self.0)
    }
}

impl fmt::Debug for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

impl FromStr for NodeId {
    type Err = IdError;
    fn from_str(text: &str) -> Result<Self, IdError> {
        match text.strip_prefix("node-").unwrap_or(text).parse() {
            Ok(0) | Err(_) => Err(IdError::Node),
            Ok(number) => Ok(Self(number)),
        }
    }
}

/// Random id of a store (one disk of a node). A disk that lost its content becomes a new store.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StoreId(pub u128);

impl fmt::Display for StoreId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl fmt::Debug for StoreId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "store-{:08x}", self.0 >> 96)
    }
}

impl FromStr for StoreId {
    type Err = IdError;
    fn from_str(text: &str) -> Result<Self, IdError> {
        from_hex(text).map(Self).ok_or(IdError::Store)
    }
}

/// Tells zones of the same name apart, such as those of a test and a production cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InstallationId(pub u128);

impl InstallationId {
    /// The first half of the zone's public key, which is random and which zones of every release have.
    #[must_use]
    pub fn of_zone_key(public: &[u8; 32]) -> Self {
        Self(public.first_chunk().copied().map_or(0, u128::from_be_bytes))
    }

    /// Reads 32 hex digits.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        from_hex(text).map(Self)
    }
}

impl fmt::Display for InstallationId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

/// Parses exactly 32 hex digits. Each configuration on the wire has five such numbers, and a branch per digit would
/// cost as much as the rest of decoding.
fn from_hex(text: &str) -> Option<u128> {
    const NO_DIGIT: u8 = 0xff;
    #[expect(
        clippy::indexing_slicing,
        reason = "a byte is below 256, and this runs at compile time"
    )]
    const VALUES: [u8; 256] = {
        let (mut values, mut digit) = ([NO_DIGIT; 256], 0);
        while digit < 16 {
            let lower = b"0123456789abcdef"[digit as usize];
            values[lower as usize] = digit;
            values[lower.to_ascii_uppercase() as usize] = digit;
            digit += 1;
        }
        values
    };
    let digits: &[u8; 32] = text.as_bytes().try_into().ok()?;
    let (mut number, mut seen) = (0, 0);
    for digit in digits {
        let value = VALUES.get(usize::from(*digit)).copied().unwrap_or(NO_DIGIT);
        seen |= value;
        number = number << 4 | u128::from(value);
    }
    (seen < 16).then_some(number)
}

/// Tells apart two replicas of a chunk that one store held at different times: the epoch of the
/// configuration in which the replica first appeared.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Incarnation(pub u64);

/// A replica of a chunk (design.md section 3). One on another store is another replica, and so is
/// one created after the store was erased.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReplicaId {
    /// The node that holds it.
    pub node: NodeId,
    /// The store on that node.
    pub store: StoreId,
    /// Tells apart successive replicas of the chunk on that store.
    pub incarnation: Incarnation,
}

/// Number of a request on one connection; never reused while the connection lives.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId(pub u64);

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::string::ToString;

    #[test]
    fn volume_ids_survive_their_text_form() {
        let id = VolumeId {
            zone: "a".parse().unwrap(),
            uuid: 0x0190_0000_0000_7000_8000_0000_0000_0001,
        };
        assert_eq!(id.to_string().parse::<VolumeId>(), Ok(id));
    }

    #[test]
    fn texts_that_are_no_ids_are_refused() {
        for text in [
            "",
            "vol-",
            "vol-a-12",
            "vol-A-00000000000000000000000000000001",
            "vol--00000000000000000000000000000001",
            "vol-a-+0000000000000000000000000000001",
        ] {
            assert!(text.parse::<VolumeId>().is_err(), "{text}");
        }
        assert!("".parse::<ZoneId>().is_err());
        assert_eq!("eight888".parse::<ZoneId>().unwrap().to_string(), "eight888");
        assert_eq!("nine99999".parse::<ZoneId>(), Err(IdError::Zone));
        assert!("0".parse::<NodeId>().is_err());
        assert_eq!("node-7".parse(), Ok(NodeId(7)));
    }
}
