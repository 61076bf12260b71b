//! `ashlar snapshot diff`. A worker compares backups by their indexes. Local snapshots have none, so this host reads
//! and compares the data.

use std::collections::BTreeSet;

use ashlar_admin::Failure;
use ashlar_cli_base::render::{Renderer, Show};
use ashlar_client::Bytes;
use ashlar_client::snapshot_name::SnapshotUse;
use ashlar_proto::v1;
use ashlar_types::BLOCK_SIZE;
use futures::{StreamExt, TryStreamExt, stream};
use serde::Serialize;

use super::calls::SnapshotCalls;
use super::content::{READS_AT_ONCE, SnapshotContent};
use super::used::UsedSnapshot;
use super::view::{ChangeView, DiffView};
use crate::commands::transfer;

const ZEROS: &[u8] = &[0; BLOCK_SIZE];

#[derive(Debug, Serialize)]
struct ComparisonView {
    #[serde(flatten)]
    changes: DiffView,
    snapshot: UsedSnapshot,
    #[serde(skip_serializing_if = "Option::is_none")]
    base: Option<UsedSnapshot>,
}

impl Show for ComparisonView {
    fn table(&self) -> String {
        self.changes.table()
    }
}

pub(super) async fn run(
    calls: &SnapshotCalls,
    names: &[String],
    output: &Renderer,
) -> Result<(), Failure> {
    let (what, mut found) = (&format!("compare {}", names.join(" with ")), Vec::new());
    for name in names {
        let snapshot = calls.resolve(what, name, SnapshotUse::Read).await?;
        UsedSnapshot::from(&snapshot).note(output);
        found.push(snapshot);
    }
    let (snapshot, base) = (found.pop().unwrap_or_default(), found.pop());
    let ranges = match snapshot.local || base.as_ref().is_some_and(|base| base.local) {
        true => Box::pin(by_content(calls, what, &snapshot, base.as_ref(), output)).await?,
        false => by_index(calls, what, &snapshot, base.as_ref()).await?,
    };
    output.show(&ComparisonView {
        changes: DiffView { ranges },
        snapshot: (&snapshot).into(),
        base: base.as_ref().map(Into::into),
    })
}

async fn by_index(
    calls: &SnapshotCalls,
    what: &str,
    snapshot: &v1::Snapshot,
    base: Option<&v1::Snapshot>,
) -> Result<Vec<ChangeView>, Failure> {
    let mut request = v1::DiffSnapshotsRequest {
        snapshot: snapshot.id.clone(),
        base: base.map(|base| base.id.clone()).unwrap_or_default(),
        ..Default::default()
    };
    let mut ranges = Vec::new();
    loop {
        let page = calls.ask(what, request.clone()).await?;
        let view = |v1::ChangedRange { offset, length, hole }| ChangeView { offset, length, hole };
        ranges.extend(page.ranges.into_iter().map(view));
        if page.next_offset == 0 {
            return Ok(ranges);
        }
        request.offset = page.next_offset;
    }
}

/// A snapshot with the offsets of all its parts that hold data.
struct SurveyedSnapshot<'a> {
    content: SnapshotContent<'a>,
    parts: BTreeSet<u64>,
}

impl<'a> SurveyedSnapshot<'a> {
    async fn open(
        calls: &'a SnapshotCalls,
        what: &'a str,
        snapshot: &'a v1::Snapshot,
    ) -> Result<Self, Failure> {
        let content = SnapshotContent::open(calls, what, snapshot).await?;
        let (mut parts, mut next) = (BTreeSet::new(), Some(0));
        while let Some(start) = next {
            let (more, rest) = content.written_parts(start).await?;
            parts.extend(more);
            next = rest;
        }
        Ok(Self { content, parts })
    }

    async fn read(&self, offset: u64) -> Result<Bytes, Failure> {
        if self.parts.contains(&offset) {
            self.content.read(offset).await
        } else {
            Ok(Bytes::new())
        }
    }
}

async fn by_content(
    calls: &SnapshotCalls,
    what: &str,
    snapshot: &v1::Snapshot,
    base: Option<&v1::Snapshot>,
    output: &Renderer,
) -> Result<Vec<ChangeView>, Failure> {
    let new = &SurveyedSnapshot::open(calls, what, snapshot).await?;
    let old = &match base {
        Some(base) => Some(SurveyedSnapshot::open(calls, what, base).await?),
        None => None,
    };
    let mut parts = new.parts.clone();
    parts.extend(old.iter().flat_map(|old| old.parts.range(..snapshot.size_bytes)));
    let read_both = |offset: u64| async move {
        let before = match old {
            Some(old) => old.read(offset).await?,
            None => Bytes::new(),
        };
        Ok::<_, Failure>((offset, before, new.read(offset).await?))
    };
    let bar = transfer::bar(snapshot.size_bytes, "compare", output.format());
    let (mut reads, mut ranges) =
        (stream::iter(parts).map(read_both).buffered(READS_AT_ONCE), Vec::<ChangeView>::new());
    while let Some((start, before, after)) = reads.try_next().await? {
        for at in (0..before.len().max(after.len())).step_by(BLOCK_SIZE) {
            let [before, after] =
                [&before, &after].map(|data| data.get(at..at + BLOCK_SIZE).unwrap_or(ZEROS));
            let (offset, length, hole) = (start + at as u64, BLOCK_SIZE as u64, after == ZEROS);
            match ranges.last_mut() {
                _ if before == after || offset >= snapshot.size_bytes => {}
                Some(last) if last.offset + last.length == offset && last.hole == hole => {
                    last.length += length;
                }
                _ => ranges.push(ChangeView { offset, length, hole }),
            }
        }
        bar.set_position(start);
    }
    bar.finish_and_clear();
    Ok(ranges)
}
