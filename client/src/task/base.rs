//! Completes the replies for a linked clone from its base, before they are decrypted and reach the core. So unaligned
//! writes, copies and timeouts treat a clone like any volume.

use crate::control::{ControlError, ControlPlane};
use crate::device::{Content, Io, IoError};
use ashlar_client_core::ClientInput;
use ashlar_proto::reason::Reason;
use ashlar_types::layers::assemble;
use ashlar_types::message::data::{DataMessage, NotReady, Refusal};
use ashlar_types::ranges::{joined, union, without};
use ashlar_types::{BLOCK_SIZE, BlockChecksums, BlockData, BlockRange, RequestId, VolumeId};
use futures::future::{BoxFuture, Shared};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use std::sync::Arc;
use std::time::Duration;

/// After this time the core sends the request again, which finds out whether the clone is flattened by now.
const BASE_WITHIN: Duration = Duration::from_secs(10);
const OPEN_EVERY: Duration = Duration::from_secs(1);
#[expect(clippy::cast_possible_truncation, reason = "it is 4096")]
const BLOCK: u32 = BLOCK_SIZE as u32;

/// The base of a linked clone. It is a volume with a task of its own, so the task knows it only by this trait.
pub(crate) trait BaseVolume: Send + Sync {
    /// Reads a range of the base, or its block status.
    fn ask(&self, io: Io) -> BoxFuture<'_, Result<Content, IoError>>;
}

/// Opens the base of a clone. The base's requests fail once they have waited for the given time.
pub(crate) type OpenBase = fn(
    ControlPlane,
    VolumeId,
    Duration,
) -> BoxFuture<'static, Result<Arc<dyn BaseVolume>, ControlError>>;

pub(super) struct BaseReads {
    /// `None` if the zone says that there is none.
    base: Shared<BoxFuture<'static, Option<Arc<dyn BaseVolume>>>>,
    reads: FuturesUnordered<BoxFuture<'static, Option<ClientInput>>>,
}

/// The request that a message answers, with the holes in the answer.
pub(super) fn holes_in(message: &DataMessage) -> Option<(RequestId, Vec<BlockRange>)> {
    match message {
        DataMessage::ReadDone { id, data } => Some((*id, without(data.range, &data.written()))),
        DataMessage::BlockStatusReply { id, range, written } => {
            Some((*id, without(*range, &union(written.clone()))))
        }
        DataMessage::Refused { id, .. } => Some((*id, Vec::new())),
        _ => None,
    }
}

impl BaseReads {
    /// Opens the base at once, so that later reads need no control plane.
    pub(super) fn new(open_base: OpenBase, control: ControlPlane, clone: VolumeId) -> Self {
        let open = async move {
            loop {
                match open_base(control.clone(), clone, BASE_WITHIN).await {
                    Ok(base) => return Some(base),
                    Err(error) if error.reason() == Some(Reason::IncorrectState) => return None,
                    Err(error) => tracing::warn!(%error, "cannot open the base of the clone"),
                }
                tokio::time::sleep(OPEN_EVERY).await;
            }
        };
        let base = open.boxed().shared();
        Self { reads: [base.clone().map(|_| None).boxed()].into_iter().collect(), base }
    }

    /// Takes a reply with these holes, for the chunk at this byte of the volume.
    pub(super) fn complete(
        &self,
        mut input: ClientInput,
        start: u64,
        (id, holes): (RequestId, Vec<BlockRange>),
    ) {
        let base = self.base.clone();
        self.reads.push(Box::pin(async move {
            let ClientInput::Message { message, .. } = &mut input else { return None };
            let span = holes.iter().copied().reduce(joined)?;
            let fill = async {
                fill(&*base.await.ok_or(IoError::Damaged)?, start, (span, &holes), message).await
            };
            let refusal = match tokio::time::timeout(BASE_WITHIN, fill).await {
                Ok(Ok(())) => return Some(input),
                Ok(Err(IoError::Damaged)) => Refusal::Unreadable(span),
                Ok(Err(_)) | Err(_) => Refusal::NotReady(NotReady::OpeningTerm),
            };
            *message = DataMessage::Refused { id, refusal };
            Some(input)
        }));
    }
}

/// Waits for completed replies. Cancelling it loses nothing.
pub(super) async fn completed(base: Option<&mut BaseReads>) -> Vec<ClientInput> {
    if let Some(BaseReads { reads, .. }) = base
        && let Some(first) = reads.next().await
    {
        return first
            .into_iter()
            .chain(std::iter::from_fn(|| reads.next().now_or_never()?).flatten())
            .collect();
    }
    std::future::pending().await
}

async fn fill(
    base: &dyn BaseVolume,
    start: u64,
    (span, holes): (BlockRange, &[BlockRange]),
    reply: &mut DataMessage,
) -> Result<(), IoError> {
    let (offset, len) =
        (start + u64::from(span.first) * u64::from(BLOCK), span.count.saturating_mul(BLOCK));
    let io = if matches!(reply, DataMessage::ReadDone { .. }) {
        Io::Read { offset, len }
    } else {
        Io::Survey { offset, len }
    };
    let mut range = BlockRange::new(span.first, 0);
    let found = base.ask(io).await?.pieces.into_iter().filter_map(|piece| {
        range = BlockRange::new(range.end(), piece.len / BLOCK);
        Some((range, piece.data?))
    });
    match reply {
        DataMessage::ReadDone { data: own, .. } => {
            let mut parts: Vec<_> =
                own.written().into_iter().filter_map(|run| own.part(run)).collect();
            for (range, data) in found {
                let sums = BlockChecksums::Full(ashlar_proto::checksum::of_blocks(&data).collect());
                let inherited = BlockData { range, sums, data };
                parts.extend(holes.iter().filter_map(|hole| inherited.part(*hole)));
            }
            *own = assemble(own.range, parts);
        }
        DataMessage::BlockStatusReply { written, .. } => {
            *written = union(found.map(|(range, _)| range).chain(written.drain(..)).collect());
        }
        other => unreachable!("{other:?} has no holes"),
    }
    Ok(())
}
