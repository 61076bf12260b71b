//! One file of the in-memory disk: its current and its durable content, and what survives a power
//! cut.

use std::collections::BTreeMap;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use super::{Survivors, count};
use crate::rng::Rng;

const SECTOR: usize = 512;
const PAGE: usize = 4096;

type Pages = BTreeMap<u64, Arc<[u8; PAGE]>>;

#[derive(Clone, Debug, Default)]
pub(super) struct Inode {
    pub(super) now: Pages,
    pub(super) durable: Pages,
    pub(super) size: u64,
    durable_size: u64,
    pending: Vec<UnsyncedChange>,
}

#[derive(Clone, Debug)]
enum UnsyncedChange {
    Write { offset: u64, bytes: Vec<u8> },
    Cut { size: u64 },
}

impl Inode {
    /// Applies a power cut: decides which pending changes survive (by `rng`, if `fate` allows any
    /// subset). Afterwards durable and current content are equal.
    pub(super) fn crash(&mut self, fate: Survivors, rng: &mut dyn Rng) {
        let pending = std::mem::take(&mut self.pending);
        let last =
            pending.iter().rposition(|change| matches!(change, UnsyncedChange::Write { .. }));
        for (nth, change) in pending.into_iter().enumerate() {
            match (change, fate) {
                (_, Survivors::Nothing) => {}
                (UnsyncedChange::Write { offset, bytes }, Survivors::Torn) if Some(nth) == last => {
                    let torn = (offset + count(bytes.len()) - 1) % count(SECTOR) / 2 + 1;
                    let kept = bytes.len().saturating_sub(usize::try_from(torn).unwrap_or(0));
                    self.keep(offset, bytes.get(..kept).unwrap_or_default());
                }
                (
                    UnsyncedChange::Write { offset, bytes },
                    Survivors::Everything | Survivors::Torn,
                ) => {
                    self.keep(offset, &bytes);
                }
                (UnsyncedChange::Write { offset, bytes }, Survivors::Any) => {
                    // Mostly mixed results, but "all" and "none" must also occur often.
                    let mode = rng.below(4);
                    let mut at = offset;
                    for sector in sectors(offset, &bytes) {
                        if mode == 0 || (mode > 1 && rng.chance(1, 2)) {
                            self.keep(at, sector);
                        }
                        at += count(sector.len());
                    }
                }
                (UnsyncedChange::Cut { size }, _) => {
                    if fate != Survivors::Any || rng.chance(1, 2) {
                        cut_pages(&mut self.durable, size);
                        self.durable_size = size;
                    }
                }
            }
        }
        if matches!(fate, Survivors::Everything | Survivors::Torn) {
            // Growth without a write also survives.
            self.durable_size = self.size;
        }
        self.now = self.durable.clone();
        self.size = self.durable_size;
    }

    /// Makes these bytes durable.
    fn keep(&mut self, offset: u64, bytes: &[u8]) {
        write_pages(&mut self.durable, offset, bytes);
        self.durable_size = self.durable_size.max(offset + count(bytes.len()));
    }

    pub(super) fn write(&mut self, offset: u64, bytes: &[u8]) {
        self.pending.push(UnsyncedChange::Write { offset, bytes: bytes.to_vec() });
        write_pages(&mut self.now, offset, bytes);
        self.size = self.size.max(offset.saturating_add(count(bytes.len())));
    }

    pub(super) fn set_size(&mut self, size: u64) {
        if size < self.size {
            cut_pages(&mut self.now, size);
            self.pending.push(UnsyncedChange::Cut { size });
        }
        self.size = size;
    }

    /// A failed sync: the kernel marks the pages clean, and every second write is lost for good.
    pub(super) fn lose_half(&mut self) {
        for (nth, change) in std::mem::take(&mut self.pending).into_iter().enumerate() {
            match change {
                UnsyncedChange::Write { offset, bytes } if nth % 2 == 1 => {
                    write_pages(&mut self.durable, offset, &bytes);
                }
                UnsyncedChange::Write { .. } | UnsyncedChange::Cut { .. } => {}
            }
        }
    }

    pub(super) fn hash_into(&self, hasher: &mut impl Hasher) {
        (self.size, self.durable_size).hash(hasher);
        for (page, content) in &self.durable {
            (page, crc32c::crc32c(&content[..])).hash(hasher);
            // Synced pages are shared and need no second hash.
            match self.now.get(page) {
                Some(now) if Arc::ptr_eq(now, content) => {}
                Some(now) => crc32c::crc32c(&now[..]).hash(hasher),
                None => 0.hash(hasher),
            }
        }
        for (page, content) in &self.now {
            if !self.durable.contains_key(page) {
                (page, crc32c::crc32c(&content[..])).hash(hasher);
            }
        }
    }

    /// Whether a power cut could lose anything.
    pub(super) fn is_unsynced(&self) -> bool {
        !self.pending.is_empty() || self.size != self.durable_size
    }

    /// Makes everything durable.
    pub(super) fn sync(&mut self) {
        let cut = self.pending.iter().any(|p| matches!(p, UnsyncedChange::Cut { .. }));
        if cut {
            self.durable = self.now.clone();
            self.pending.clear();
        }
        for change in self.pending.drain(..) {
            if let UnsyncedChange::Write { offset, bytes } = change {
                let last = (offset + count(bytes.len())).saturating_sub(1) / count(PAGE);
                for page in offset / count(PAGE)..=last {
                    if let Some(content) = self.now.get(&page) {
                        self.durable.insert(page, content.clone());
                    }
                }
            }
        }
        self.durable_size = self.size;
    }
}

/// Splits `bytes` at sector boundaries.
fn sectors(offset: u64, bytes: &[u8]) -> Vec<&[u8]> {
    let into = usize::try_from(offset % count(SECTOR)).unwrap_or(0);
    let (head, rest) = bytes.split_at((SECTOR - into).min(bytes.len()));
    std::iter::once(head).chain(rest.chunks(SECTOR)).filter(|s| !s.is_empty()).collect()
}

/// Calls `each(page number, offset in page, offset in buffer, length)` for every page touched.
fn for_pages(offset: u64, len: usize, mut each: impl FnMut(u64, usize, usize, usize)) {
    let mut done = 0;
    while done < len {
        let at = offset.saturating_add(count(done));
        let into = usize::try_from(at % count(PAGE)).unwrap_or(0);
        let step = (PAGE - into).min(len - done);
        each(at / count(PAGE), into, done, step);
        done += step;
    }
}

pub(super) fn read_pages(pages: &Pages, offset: u64, buf: &mut [u8]) {
    let len = buf.len();
    for_pages(offset, len, |page, into, done, step| {
        let Some(to) = buf.get_mut(done..done + step) else { return };
        match pages.get(&page).and_then(|p| p.get(into..into + step)) {
            Some(from) => to.copy_from_slice(from),
            None => to.fill(0),
        }
    });
}

pub(super) fn write_pages(pages: &mut Pages, offset: u64, buf: &[u8]) {
    for_pages(offset, buf.len(), |page, into, done, step| {
        let content = pages.entry(page).or_insert_with(|| Arc::new([0; PAGE]));
        if let (Some(to), Some(from)) =
            (Arc::make_mut(content).get_mut(into..into + step), buf.get(done..done + step))
        {
            to.copy_from_slice(from);
        }
    });
}

fn cut_pages(pages: &mut Pages, size: u64) {
    let first_gone = size.div_ceil(count(PAGE));
    pages.retain(|page, _| *page < first_gone);
    let into = usize::try_from(size % count(PAGE)).unwrap_or(0);
    if into != 0
        && let Some(content) = pages.get_mut(&(size / count(PAGE)))
        && let Some(tail) = Arc::make_mut(content).get_mut(into..)
    {
        tail.fill(0);
    }
}
