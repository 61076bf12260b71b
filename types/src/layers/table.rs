//! The table of a layered chunk: a tree of layers. A block is its layer's data, else zero if that layer has masked it,
//! else its parent's.
//!
//! Each chunk has its own, replicated with its data, so any replica can be read by itself, however old it is.

use super::LAYERS_MAX;
use crate::codec::{self, Reader, Wire};
use crate::{BLOCK_SIZE, wire_struct};
use alloc::vec;
use alloc::vec::Vec;

/// Version of the table's bytes.
const LAYER_TABLE_VERSION: u8 = 1;
/// The name of the layer that flattening fills. Snapshots have higher ones.
pub const BASE_NAME: u64 = 1;

/// The layers of one chunk. A lane that none uses is empty, and so is its mask.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LayerTable {
    /// The highest name ever given, so that no order takes effect twice.
    last: u64,
    /// Parents come first. The last is the head, which clients write.
    layers: Vec<TableLayer>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct TableLayer {
    lane: u8,
    parent: Option<u8>,
    /// The snapshot that it is the top of.
    name: Option<u64>,
}

wire_struct! {
    LayerTable { last, layers }
    TableLayer { lane, parent, name }
}

/// The emptying of a lane.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LayerMerge {
    /// The lane.
    pub from: u8,
    /// Its parent, which nothing else needs. `None`: nothing needs the lane's own content.
    pub into: Option<u8>,
}

impl LayerTable {
    /// Reads a table's block, which is empty until the table first changes. `None` if it is malformed.
    #[must_use]
    pub fn read(block: &[u8], has_base: bool) -> Option<Self> {
        if block.is_empty() {
            let plain =
                Self { last: 0, layers: vec![TableLayer { lane: 0, parent: None, name: None }] };
            return if has_base { plain.frozen(BASE_NAME, Some(0)) } else { Some(plain) };
        }
        let table =
            Self::get(&mut Reader::new(block.strip_prefix(&[LAYER_TABLE_VERSION])?)).ok()?;
        let mut before = Vec::new();
        for TableLayer { lane, parent, .. } in &table.layers {
            if *lane >= LAYERS_MAX
                || before.contains(lane)
                || parent.is_some_and(|it| !before.contains(&it))
            {
                return None;
            }
            before.push(*lane);
        }
        table.layers.last()?.name.is_none().then_some(table)
    }

    /// Its block.
    #[must_use]
    pub fn block(&self) -> Vec<u8> {
        let mut block = codec::encode(&LAYER_TABLE_VERSION);
        self.put(&mut block);
        block.resize(BLOCK_SIZE, 0);
        block
    }

    /// The lane that clients write.
    #[must_use]
    pub fn head(&self) -> u8 {
        self.layers.last().map_or(0, |head| head.lane)
    }

    /// The top lane of a snapshot.
    #[must_use]
    pub fn named(&self, name: u64) -> Option<u8> {
        Some(self.layers.iter().find(|layer| layer.name == Some(name))?.lane)
    }

    /// The names of its layers.
    pub fn names(&self) -> impl Iterator<Item = u64> {
        self.layers.iter().filter_map(|layer| layer.name)
    }

    /// Whether this name or a later one was given.
    #[must_use]
    pub const fn has_passed(&self, name: u64) -> bool {
        name <= self.last
    }

    /// The lane below.
    #[must_use]
    pub fn parent(&self, lane: u8) -> Option<u8> {
        self.layers.iter().find(|layer| layer.lane == lane)?.parent
    }

    pub(super) fn uses(&self, lane: u8) -> bool {
        self.layers.iter().any(|layer| layer.lane == lane)
    }

    /// The lane of the next head.
    #[must_use]
    pub fn free_lane(&self) -> Option<u8> {
        (0..LAYERS_MAX).find(|lane| !self.uses(*lane))
    }

    /// With this name on its head, and a new head on `parent`. `None` without a free lane.
    #[must_use]
    pub fn frozen(&self, name: u64, parent: Option<u8>) -> Option<Self> {
        let mut layers = self.layers.clone();
        layers.last_mut()?.name = Some(name);
        layers.push(TableLayer { lane: self.free_lane()?, parent, name: None });
        Some(Self { last: name, layers })
    }

    /// With only these names.
    #[must_use]
    pub fn keeping(&self, is_kept: impl Fn(u64) -> bool) -> Self {
        let kept = |layer: &TableLayer| TableLayer {
            name: layer.name.filter(|it| is_kept(*it)),
            ..*layer
        };
        Self { last: self.last, layers: self.layers.iter().map(kept).collect() }
    }

    /// The next lane to empty. Erasures come first: they need no space.
    #[must_use]
    pub fn next_merge(&self) -> Option<LayerMerge> {
        let merge = |unnamed: &TableLayer| {
            let mut children = self.layers.iter().filter(|it| it.parent == Some(unnamed.lane));
            match (children.next(), children.next()) {
                (None, _) => Some(LayerMerge { from: unnamed.lane, into: None }),
                (Some(only), None) => {
                    Some(LayerMerge { from: only.lane, into: Some(unnamed.lane) })
                }
                (Some(_), Some(_)) => None,
            }
        };
        let unnamed = self.layers.split_last()?.1.iter().filter(|layer| layer.name.is_none());
        unnamed.filter_map(merge).min_by_key(|merge| merge.into.is_some())
    }

    /// Once that lane is empty. Its layer goes on in the lane of its parent.
    #[must_use]
    pub fn merged(&self, LayerMerge { from, into }: LayerMerge) -> Self {
        let moved = |layer: &TableLayer| match into {
            Some(lane) if layer.lane == from => {
                TableLayer { lane, parent: self.parent(lane), ..*layer }
            }
            Some(_) if layer.parent == Some(from) => TableLayer { parent: into, ..*layer },
            _ => *layer,
        };
        let left = self.layers.iter().filter(|layer| layer.lane != into.unwrap_or(from));
        Self { last: self.last, layers: left.map(moved).collect() }
    }
}
