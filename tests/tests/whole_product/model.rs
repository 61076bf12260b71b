//! What the volumes and snapshots must hold. It never talks to the zone.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::rc::Rc;

pub(super) const BLOCK: u64 = 4096;

/// The content of a volume at one moment.
#[derive(Clone, Default, PartialEq)]
pub(super) struct Image {
    pub(super) size: u64,
    /// By offset, without those that are all zeros.
    pub(super) blocks: BTreeMap<u64, Rc<[u8]>>,
}

impl Image {
    pub(super) fn of(bytes: &[u8]) -> Self {
        let blocks = (0..).step_by(BLOCK as usize).zip(bytes.chunks(BLOCK as usize));
        let data = blocks.filter(|(_, block)| **block != [0; BLOCK as usize]);
        Self { size: bytes.len() as u64, blocks: data.map(|(at, it)| (at, it.into())).collect() }
    }

    pub(super) fn write(&mut self, offset: u64, bytes: &[u8]) {
        let (start, end) = (offset / BLOCK * BLOCK, offset + bytes.len() as u64);
        let mut span = Vec::new();
        for at in (start..end).step_by(BLOCK as usize) {
            span.extend(self.blocks.remove(&at).as_deref().unwrap_or(&[0; BLOCK as usize]));
        }
        span[(offset - start) as usize..][..bytes.len()].copy_from_slice(bytes);
        self.blocks.extend(Self::of(&span).blocks.into_iter().map(|(at, it)| (start + at, it)));
    }

    /// The offsets of the blocks that none of `others` has like this.
    pub(super) fn strange_blocks(&self, others: &[Self]) -> Vec<u64> {
        let all = self.blocks.keys().chain(others[0].blocks.keys()).copied();
        let is_strange =
            |at: &u64| others.iter().all(|it| it.blocks.get(at) != self.blocks.get(at));
        all.filter(is_strange).collect::<std::collections::BTreeSet<_>>().into_iter().collect()
    }

    #[track_caller]
    pub(super) fn assert_is(&self, wanted: &Self, what: &str) {
        let wrong = self.strange_blocks(std::slice::from_ref(wanted));
        assert!(
            wrong.is_empty(),
            "{what} has {} wrong blocks, from byte {}",
            wrong.len(),
            wrong[0]
        );
        assert_eq!(self.size, wanted.size, "the size of {what}");
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) enum State {
    #[default]
    Live,
    InBin,
    Purged,
}

/// What the test has done to a volume's objects in the repository.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Damage {
    Removed,
    /// Only a read can notice this.
    Changed,
}

#[derive(Default)]
pub(super) struct Volume {
    pub(super) id: String,
    pub(super) name: String,
    pub(super) state: State,
    /// Its time in the recycle bin may end at any moment.
    pub(super) may_expire: bool,
    pub(super) is_encrypted: bool,
    /// Its content after each request. An index is a *moment*.
    pub(super) history: Vec<Image>,
    /// No snapshot that is still to be listed can be from an earlier moment.
    pub(super) settled: usize,
    /// The numbers of replicas that it was to have since the last judgement.
    pub(super) replicas: Vec<u64>,
    pub(super) client: Option<Client>,
    /// It was detached since the last judgement. A detach does not wait for nodes, so a rescue may lose it.
    pub(super) was_detached: bool,
    /// The id and the content of its local snapshot.
    pub(super) local: Option<(String, Image)>,
    /// How many snapshots its schedule keeps.
    pub(super) keep: Option<usize>,
    /// The lowest `keep` since the last judgement.
    pub(super) keep_min: Option<usize>,
    /// Until a judgement has read all its snapshots.
    pub(super) damage: Option<Damage>,
}

impl Volume {
    pub(super) fn now(&self) -> usize {
        self.history.len() - 1
    }

    pub(super) fn image(&self) -> &Image {
        &self.history[self.now()]
    }

    /// Begins a new moment.
    pub(super) fn change(&mut self, change: impl FnOnce(&mut Image)) {
        let mut image = self.image().clone();
        change(&mut image);
        self.history.push(image);
    }

    /// When a snapshot that the zone took by itself can have been cut. That may be in the middle of a request.
    pub(super) fn moments_of(&self, image: &Image, from: usize) -> Option<RangeInclusive<usize>> {
        let next = |moment: usize| self.now().min(moment + 1);
        let fits = |&at: &usize| image.strange_blocks(&self.history[at..=next(at)]).is_empty();
        let moments: Vec<usize> = (from..=self.now()).filter(fits).collect();
        Some(*moments.first()?..=next(*moments.last()?))
    }
}

/// An attach daemon.
#[derive(Clone)]
pub(super) struct Client {
    /// Its `--state`, which stands for its host.
    pub(super) host: String,
    pub(super) uri: String,
    pub(super) pid: i32,
}

/// A snapshot that is graded `consistent`.
#[derive(Clone, Default)]
pub(super) struct Snapshot {
    pub(super) id: String,
    /// Its index among the volumes.
    pub(super) volume: usize,
    pub(super) image: Image,
    /// It was cut between these moments.
    pub(super) earliest: usize,
    pub(super) latest: usize,
    pub(super) state: State,
    pub(super) origin: Origin,
    /// The test has damaged objects that it may need.
    pub(super) is_suspect: bool,
    pub(super) is_copied: bool,
}

#[derive(Clone, Copy, Default, PartialEq)]
pub(super) enum Origin {
    #[default]
    User,
    Schedule,
    Protective,
}
