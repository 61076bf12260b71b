//! Large replies: a map of up to 65,536 chunks, or a list of up to 10,000 volumes.
//!
//! The member only hands over their source. The task that awaits the reply completes it, on another thread.

use crate::health::client_silence;
use crate::methods::Reply;
use crate::view::catalogue::VolumeSelection;
use crate::view::loss::LossQuestion;
use ashlar_proto::v1;
use ashlar_types::ChunkConfig;
use std::cmp::Reverse;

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
                status.chunks = status.chunks.map(|_| sum_of(status.volumes.iter()));
            }
            (
                Reply::GetHealth(v1::GetHealthResponse { status: Some(status), volumes, .. }),
                ReplyRest::Volumes(selection),
            ) => {
                status.chunks = status.chunks.map(|_| sum_of(selection.all()));
                (status.volumes, *volumes) = notable(selection.all());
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

/// The combined chunk health of these volumes.
fn sum_of<'a>(volumes: impl Iterator<Item = &'a v1::Volume>) -> v1::ChunkCounts {
    let mut sum = v1::ChunkCounts::default();
    for counts in volumes.filter_map(|volume| volume.chunks.as_ref()) {
        sum.total += counts.total;
        sum.whole += counts.whole;
        sum.degraded += counts.degraded;
        sum.stuck += counts.stuck;
    }
    sum
}

/// How much a volume needs attention; 0: not at all.
pub fn trouble_of(volume: &v1::Volume) -> u8 {
    let chunks = volume.chunks.unwrap_or_default();
    let attach_waits =
        volume.attachment.as_ref().is_some_and(|attachment| attachment.waits.is_some());
    let restore_waits =
        volume.restore.as_ref().is_some_and(|restore| !restore.waits_for.is_empty());
    if volume.state() == v1::VolumeState::Creating {
        1
    } else if chunks.stuck > 0 || attach_waits || restore_waits || volume.revert.is_some() {
        3
    } else if chunks.degraded > 0 || volume.chunks_at_risk > 0 {
        2
    } else {
        volume.attachment.as_ref().and_then(client_silence).is_some().into()
    }
}

/// The volumes that the checks need, the worst first, and the totals of all.
fn notable<'a>(
    all: impl Iterator<Item = &'a v1::Volume>,
) -> (Vec<v1::Volume>, Option<v1::VolumeCounts>) {
    let (mut notable, mut counts, mut copies) = (Vec::new(), v1::VolumeCounts::default(), 0);
    for volume in all {
        let chunks = volume
            .chunks
            .filter(|_| volume.state() != v1::VolumeState::Creating)
            .unwrap_or_default();
        counts.total += 1;
        counts.attached += u32::from(volume.attachment.is_some());
        counts.stuck += u32::from(chunks.stuck > 0);
        counts.degraded += u32::from(chunks.stuck == 0 && chunks.degraded > 0);
        if trouble_of(volume) > 0 || volume.copies_wanted > copies {
            notable.push(volume.clone());
        }
        copies = copies.max(volume.copies_wanted);
    }
    notable.sort_by_key(|volume| Reverse((trouble_of(volume), volume.attachment.is_some())));
    (notable, Some(counts))
}
