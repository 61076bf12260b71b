//! How a reader asks for a local snapshot. A request has no field for that, so its session says it
//! (docs/internals/wire.md).

use crate::SessionId;
use crate::message::data::RequestFence;

/// Set in the session of a reader's request if the other bits name a snapshot.
const SNAPSHOT_FLAG: u64 = 1 << 63;

/// The session of a request that reads a local snapshot instead of the volume's present content.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotSession {
    /// The snapshot's name in the tables of layers.
    pub name: u64,
}

impl SnapshotSession {
    /// `None` if the request is for the present content. The session of an attachment never names a snapshot.
    #[must_use]
    #[inline]
    pub fn decode(stamp: RequestFence) -> Option<Self> {
        let name = stamp.session.0.checked_sub(SNAPSHOT_FLAG)?;
        stamp.generation.is_readers().then_some(Self { name })
    }

    /// The session for the reader's requests.
    #[must_use]
    pub const fn encode(self) -> SessionId {
        SessionId(self.name | SNAPSHOT_FLAG)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ChunkId, ChunkIndex, Epoch, Generation, VolumeId, ZoneId};

    #[test]
    fn the_top_bit_of_only_a_readers_session_names_a_snapshot() {
        let decode = |generation, session| {
            let (generation, session) = (Generation(generation), SessionId(session));
            let volume = VolumeId { zone: ZoneId::default(), uuid: 1 };
            let (chunk, epoch) = (ChunkId { volume, index: ChunkIndex(0) }, Epoch(1));
            SnapshotSession::decode(RequestFence { chunk, epoch, generation, session })
        };
        assert_eq!(SnapshotSession { name: 5 }.encode(), SessionId(0x8000_0000_0000_0005));
        assert_eq!(decode(0, 0x8000_0000_0000_0005), Some(SnapshotSession { name: 5 }));
        assert_eq!((decode(0, 5), decode(1, 0x8000_0000_0000_0005)), (None, None));
    }
}
