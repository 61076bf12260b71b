//! Large replies: a map of up to 65,536 chunks, or a list of up to 10,000 volumes.
//!
//! The member only hands over their source. The task that awaits the reply completes it, on another thread.

use super::catalogue::VolumeSelection;
use crate::Reply;
use crate::calls::capacity::LossQuestion;
use ashlar_proto::v1;
use ashlar_types::ChunkConfig;

/// A reply before conversion to the wire format.
#[derive(Clone, Debug, PartialEq)]
pub struct MemberReply {
    pub(crate) reply: Reply,
    pub(crate) rest: ReplyRest,
}

/// What a reply does not contain yet.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum ReplyRest {
    Nothing,
    Chunks(Vec<ChunkConfig>),
    Volumes(VolumeSelection),
    Loss(Box<LossQuestion>),
}

impl MemberReply {
    pub(crate) fn chunk_count(&self) -> usize {
        if let ReplyRest::Chunks(chunks) = &self.rest { chunks.len() } else { 0 }
    }

    /// Whether [`Self::finish`] may take seconds.
    pub const fn is_slow(&self) -> bool {
        matches!(self.rest, ReplyRest::Loss(_))
    }

    /// Sets the revision that the reply is based on.
    pub(crate) fn at_revision(self, revision: v1::Revision) -> Self {
        Self { reply: self.reply.at_revision(revision), ..self }
    }

    /// The reply as its caller gets it.
    #[must_use]
    pub fn finish(self) -> Reply {
        let Self { mut reply, rest } = self;
        match (&mut reply, rest) {
            (_, ReplyRest::Nothing) => {}
            (
                Reply::GetVolumeMap(v1::GetVolumeMapResponse { map: Some(map), .. })
                | Reply::AttachVolume(v1::AttachVolumeResponse { map: Some(map), .. }),
                ReplyRest::Chunks(chunks),
            ) => map.chunks = chunks.iter().map(Into::into).collect(),
            (Reply::ListVolumes(list), ReplyRest::Volumes(selection)) => {
                (list.volumes, list.next_page_token) = selection.page();
            }
            (Reply::GetStatus(status), ReplyRest::Volumes(selection)) => {
                status.volumes = selection.page().0;
                status.chunks = status.chunks.map(|_| crate::view::sum_of(status.volumes.iter()));
            }
            (
                Reply::GetHealth(v1::GetHealthResponse { status: Some(status), volumes, .. }),
                ReplyRest::Volumes(selection),
            ) => {
                status.chunks = status.chunks.map(|_| crate::view::sum_of(selection.all()));
                (status.volumes, *volumes) =
                    crate::calls::cluster::health::notable(selection.all());
            }
            (Reply::WhatIf(answer), ReplyRest::Loss(question)) => question.answer(answer),
            (reply, _) => unreachable!("this reply has no such part: {reply:?}"),
        }
        reply
    }
}

impl From<Reply> for MemberReply {
    fn from(reply: Reply) -> Self {
        Self { reply, rest: ReplyRest::Nothing }
    }
}
