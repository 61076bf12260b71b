//! Replies with a volume map, which has up to 65,536 chunks.
//!
//! The member only copies the configurations. To offload it, the task that awaits the reply does the much slower
//! conversion to the wire format.

use super::Reply;
use ashlar_proto::v1;
use ashlar_types::ChunkConfig;

/// A reply before conversion to the wire format.
#[derive(Clone, Debug, PartialEq)]
pub struct MemberReply {
    pub(super) reply: Reply,
    /// The chunks of the reply's map, which does not contain them yet.
    pub(super) chunks: Vec<ChunkConfig>,
}

impl MemberReply {
    /// Sets the revision that the reply is based on.
    pub(super) fn at_revision(self, revision: v1::Revision) -> Self {
        Self { reply: self.reply.at_revision(revision), ..self }
    }

    /// The reply as its caller gets it.
    #[must_use]
    pub fn finish(self) -> Reply {
        let Self { mut reply, chunks } = self;
        if let Reply::GetVolumeMap(v1::GetVolumeMapResponse { map: Some(map), .. })
        | Reply::AttachVolume(v1::AttachVolumeResponse { map: Some(map), .. }) = &mut reply
        {
            map.chunks = chunks.iter().map(Into::into).collect();
        }
        reply
    }
}

impl From<Reply> for MemberReply {
    fn from(reply: Reply) -> Self {
        Self { reply, chunks: Vec::new() }
    }
}
