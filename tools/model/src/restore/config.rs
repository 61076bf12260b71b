//! Positions in a chunk's history, and its configuration. Follows `ChunkConfig`, `Term` and `Lsn` of `ashlar-types`.

/// The most nodes in a scene: three replicas and a spare. A node's id is its index.
pub(super) const NODES: usize = 4;

/// The epoch of an election, and the start number of the primary's process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Term {
    pub(super) elected: u8,
    pub(super) start: u8,
}

/// A position in a history. The default is the position of an empty replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Lsn {
    pub(super) term: Term,
    pub(super) counter: u8,
}

impl Lsn {
    pub(super) const fn next(self) -> Self {
        Self { term: self.term, counter: self.counter + 1 }
    }
}

/// What a configuration says about the replica on one node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) enum Place {
    #[default]
    Absent,
    InSync,
    Learner,
    Stale {
        last_in_sync: u8,
        is_suspect: bool,
    },
}

impl Place {
    /// The last epoch in sync of a stale replica that is not suspect.
    pub(super) const fn sound_stale_since(self) -> Option<u8> {
        match self {
            Self::Stale { last_in_sync, is_suspect: false } => Some(last_in_sync),
            Self::Stale { .. } | Self::Absent | Self::InSync | Self::Learner => None,
        }
    }

    pub(super) const fn is_stale(self) -> bool {
        matches!(self, Self::Stale { .. })
    }

    pub(super) const fn is_in_sync_or_learner(self) -> bool {
        matches!(self, Self::InSync | Self::Learner)
    }
}

/// The configuration of the chunk in one epoch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Config {
    pub(super) epoch: u8,
    /// The epoch in which the primary was elected.
    pub(super) elected: u8,
    pub(super) generation: u8,
    pub(super) primary: usize,
    pub(super) places: [Place; NODES],
    /// For each node, the epoch in which its replica was added.
    pub(super) incarnations: [u8; NODES],
}

impl Config {
    /// The place of one incarnation of a node's replica. Another incarnation on that node does not count.
    pub(super) fn place_of(&self, node: usize, incarnation: u8) -> Place {
        if self.incarnations[node] == incarnation { self.places[node] } else { Place::Absent }
    }

    pub(super) fn in_sync(self) -> impl Iterator<Item = usize> {
        (0..NODES).filter(move |node| self.places[*node] == Place::InSync)
    }

    pub(super) fn secondaries(self) -> impl Iterator<Item = usize> {
        self.in_sync().filter(move |node| *node != self.primary)
    }

    /// The secondaries and the learners.
    pub(super) fn followers(self) -> impl Iterator<Item = usize> {
        (0..NODES)
            .filter(move |node| *node != self.primary && self.places[*node].is_in_sync_or_learner())
    }

    pub(super) fn stale(self) -> impl Iterator<Item = usize> {
        (0..NODES).filter(move |node| self.places[*node].is_stale())
    }

    /// The nodes whose replicas were promoted between this configuration and a later one, even if they have left again.
    pub(super) fn joined(self, later: Self) -> impl Iterator<Item = usize> {
        (0..NODES).filter(move |node| {
            let was_in_sync_since = match later.places[*node] {
                Place::InSync => true,
                Place::Stale { last_in_sync, .. } => last_in_sync > self.epoch,
                Place::Absent | Place::Learner => false,
            };
            was_in_sync_since && self.place_of(*node, later.incarnations[*node]) != Place::InSync
        })
    }
}
