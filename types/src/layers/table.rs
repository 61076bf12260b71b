//! The table of a layered chunk: a tree of layers. A block is its layer's data, else zero if that layer has masked it,
//! else its parent's.
//!
//! Each chunk has its own, replicated with its data, so any replica can be read by itself, however old it is.

use super::LAYERS_MAX;
use crate::codec::{self, BufMut, CodecError, Reader, Wire};
use crate::{BLOCK_SIZE, VolumeId, wire_struct};
use alloc::vec;
use alloc::vec::Vec;

/// Version of a table that is stored once, as are its masks.
const SINGLE_TABLE_VERSION: u8 = 1;
/// Version of a table that is stored twice, as are its masks. A [`BaseRecord`] follows its layers.
const COPIED_TABLE_VERSION: u8 = 2;
/// The name of the layer that flattening fills. Snapshots have higher ones.
pub const BASE_NAME: u64 = 1;

/// The layers of one chunk. A lane that none uses is empty, and so is its mask.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LayerTable {
    /// The highest name ever given, so that no order takes effect twice.
    last: u64,
    /// Parents come first. The last is the head, which clients write.
    layers: Vec<TableLayer>,
    /// `None` in version 1.
    base: Option<BaseRecord>,
}

/// The snapshot whose data a linked clone shares.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BaseLink {
    /// The volume that has the snapshot.
    pub parent: VolumeId,
    /// The name of the snapshot in the parent's tables.
    pub snapshot: u64,
    /// How many chunks the snapshot has.
    pub chunks: u32,
}

/// What a chunk knows of the base of its clone.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct BaseRecord {
    /// Lets an adopted clone find its parent without any other record.
    link: Option<BaseLink>,
    /// The lowest layer is final. A flattening ends only after every chunk has stored this.
    is_sealed: bool,
    /// The snapshots up to this name lack data of the base, because a salvage has lost its copy.
    lost_upto: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct TableLayer {
    lane: u8,
    parent: Option<u8>,
    /// The snapshot that it is the top of.
    name: Option<u64>,
}

wire_struct! {
    TableLayer { lane, parent, name }
    BaseLink { parent, snapshot, chunks }
    BaseRecord { link, is_sealed, lost_upto }
}

/// The part that both versions share.
impl Wire for LayerTable {
    fn put(&self, out: &mut impl BufMut) {
        self.last.put(out);
        self.layers.put(out);
    }

    fn get(from: &mut Reader<'_>) -> Result<Self, CodecError> {
        Ok(Self { last: Wire::get(from)?, layers: Wire::get(from)?, base: None })
    }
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
            let layers = vec![TableLayer { lane: 0, parent: None, name: None }];
            let plain = Self { last: 0, layers, base: None };
            return if has_base { plain.frozen(BASE_NAME, Some(0)) } else { Some(plain) };
        }
        let mut reader = Reader::new(block);
        let (version, mut table) = (u8::get(&mut reader).ok()?, Self::get(&mut reader).ok()?);
        match version {
            SINGLE_TABLE_VERSION => {}
            COPIED_TABLE_VERSION => table.base = Some(BaseRecord::get(&mut reader).ok()?),
            _ => return None,
        }
        if !has_base {
            table.note_missed_flattening();
        }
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

    /// A chunk without a base whose table still awaits one is from a replica that was away when the flattening ended.
    /// Its holes would pass for zeros, in every snapshot that it has.
    fn note_missed_flattening(&mut self) {
        let was_linked = self.named(BASE_NAME).is_some();
        if let Some(base) = self.base.as_mut().filter(|base| was_linked && !base.is_sealed) {
            (base.is_sealed, base.lost_upto) = (true, self.last);
        }
    }

    /// Whether the table and the masks are stored twice.
    #[must_use]
    pub const fn has_copies(&self) -> bool {
        self.base.is_some()
    }

    /// As a table that is stored twice. That needs [`crate::level::Feature::RedundantLayers`].
    #[must_use]
    pub fn with_copies(&self) -> Self {
        self.with_base(|_| {})
    }

    /// With the record that its lowest layer has all data of the base.
    #[must_use]
    pub fn sealed(&self) -> Self {
        self.with_base(|base| base.is_sealed = true)
    }

    /// With the record of its base.
    #[must_use]
    pub fn linked(&self, link: BaseLink) -> Self {
        self.with_base(|base| base.link = Some(link))
    }

    /// The base that the table records.
    #[must_use]
    pub fn link(&self) -> Option<BaseLink> {
        self.base?.link
    }

    fn with_base(&self, change: impl FnOnce(&mut BaseRecord)) -> Self {
        let mut table = self.clone();
        change(table.base.get_or_insert_default());
        table
    }

    /// Its block.
    #[must_use]
    pub fn block(&self) -> Vec<u8> {
        let version = if self.has_copies() { COPIED_TABLE_VERSION } else { SINGLE_TABLE_VERSION };
        let mut block = codec::encode(&version);
        self.put(&mut block);
        self.base.iter().for_each(|base| base.put(&mut block));
        block.resize(BLOCK_SIZE, 0);
        block
    }

    /// The lane that clients write.
    #[must_use]
    pub fn head(&self) -> u8 {
        self.layers.last().map_or(0, |head| head.lane)
    }

    /// The top lane of a snapshot. `None` also if a salvage has lost part of the snapshot.
    #[must_use]
    pub fn named(&self, name: u64) -> Option<u8> {
        let is_whole = self.base.is_none_or(|base| name > base.lost_upto);
        Some(self.layers.iter().find(|layer| is_whole && layer.name == Some(name))?.lane)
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
        Some(Self { last: name, layers, ..*self })
    }

    /// With only these names.
    #[must_use]
    pub fn keeping(&self, is_kept: impl Fn(u64) -> bool) -> Self {
        let kept = |layer: &TableLayer| TableLayer {
            name: layer.name.filter(|it| is_kept(*it)),
            ..*layer
        };
        Self { layers: self.layers.iter().map(kept).collect(), ..*self }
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
        Self { layers: left.map(moved).collect(), ..*self }
    }
}
