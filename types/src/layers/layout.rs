//! Whether a chunk is plain, layered or a linked clone. A configuration has no field for that, so its width says it
//! (docs/internals/wire.md). No other file knows how.

use super::Lanes;
use crate::ChunkConfig;

/// The lanes of a layered chunk. An odd number, so that the width alone tells the size of a lane.
const LAYERED_LANES: u32 = 63;
/// The lanes of a linked chunk. They are fewer, so that flattening is a growth too.
pub(super) const LINKED_LANES: u32 = 61;
/// Smaller lanes would not hold the masks.
const LANE_BLOCKS_MIN: u32 = 16;

/// How a chunk arranges its blocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChunkLayout {
    /// Clients see all its blocks.
    Plain {
        /// A power of two.
        blocks: u32,
    },
    /// It has layers, and its holes read as zeros.
    Layered(Lanes),
    /// It has layers, and its holes stand for the content of its base.
    Linked(Lanes),
    /// No chunk has this width: [`ChunkConfig::check`] refuses it.
    Invalid {
        /// The width as it was received.
        width: u32,
    },
}

impl ChunkConfig {
    /// What the width in `blocks` says about the chunk.
    #[doc(hidden)]
    #[must_use]
    #[inline]
    pub const fn layout(&self) -> ChunkLayout {
        ChunkLayout::decode(self.blocks)
    }
}

/// The largest power of two that divides a width.
const fn lane_blocks(width: u32) -> u32 {
    width.isolate_lowest_one()
}

impl ChunkLayout {
    /// The layout of a chunk that is so many blocks wide.
    #[must_use]
    #[inline]
    pub const fn decode(width: u32) -> Self {
        let visible = lane_blocks(width);
        match width.unbounded_shr(width.trailing_zeros()) {
            1 => Self::Plain { blocks: width },
            LAYERED_LANES if visible >= LANE_BLOCKS_MIN => Self::Layered(Lanes { visible }),
            LINKED_LANES if visible >= LANE_BLOCKS_MIN => Self::Linked(Lanes { visible }),
            _ => Self::Invalid { width },
        }
    }

    /// The width in blocks, for [`ChunkConfig::blocks`].
    #[must_use]
    #[inline]
    pub const fn encode(self) -> u32 {
        match self {
            Self::Plain { blocks: width } | Self::Invalid { width } => width,
            Self::Layered(lanes) => lanes.visible * LAYERED_LANES,
            Self::Linked(lanes) => lanes.visible * LINKED_LANES,
        }
    }

    /// The number of blocks that clients see.
    #[must_use]
    #[inline]
    pub const fn visible_blocks(self) -> u32 {
        match self {
            Self::Plain { blocks } => blocks,
            Self::Layered(lanes) | Self::Linked(lanes) => lanes.visible,
            Self::Invalid { width } => lane_blocks(width),
        }
    }

    /// Where the layers are. `None` if the chunk has no layers.
    #[must_use]
    #[inline]
    pub const fn lanes(self) -> Option<Lanes> {
        match self {
            Self::Layered(lanes) | Self::Linked(lanes) => Some(lanes),
            Self::Plain { .. } | Self::Invalid { .. } => None,
        }
    }

    /// Where the layers would be, for a client, which is not told whether there are any. `None` if there can be none.
    #[must_use]
    pub fn possible_lanes(self) -> Option<Lanes> {
        Self::decode(self.visible_blocks().checked_mul(LAYERED_LANES)?).lanes()
    }

    /// Whether the chunk has never had layers.
    #[must_use]
    pub const fn is_plain(self) -> bool {
        matches!(self, Self::Plain { .. })
    }

    /// Whether the holes of the chunk stand for the content of its base.
    #[must_use]
    #[inline]
    pub const fn has_base(self) -> bool {
        matches!(self, Self::Linked(_))
    }

    /// The layout after the chunk's first snapshot, or after it was flattened.
    #[must_use]
    pub const fn layered(self) -> Self {
        Self::Layered(Lanes { visible: self.visible_blocks() })
    }

    /// The layout of the chunk in a new linked clone.
    #[must_use]
    pub const fn linked(self) -> Self {
        Self::Linked(Lanes { visible: self.visible_blocks() })
    }

    /// The layout that clients are told. Only a base concerns them, so earlier releases can use all other volumes.
    #[must_use]
    pub const fn for_clients(self) -> Self {
        if self.has_base() { self } else { Self::Plain { blocks: self.visible_blocks() } }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_released_widths_keep_their_meaning() {
        let (lanes, plain) = (Lanes { visible: 16_384 }, ChunkLayout::Plain { blocks: 16_384 });
        for (width, layout, for_clients) in [
            (16_384, plain, 16_384),
            (1_032_192, ChunkLayout::Layered(lanes), 16_384),
            (999_424, ChunkLayout::Linked(lanes), 999_424),
        ] {
            assert_eq!((ChunkLayout::decode(width), layout.encode()), (layout, width));
            assert_eq!(layout.for_clients().encode(), for_clients);
            assert_eq!((layout.visible_blocks(), layout.possible_lanes()), (16_384, Some(lanes)));
            assert_eq!(layout.layered().encode(), 1_032_192);
        }
        assert_eq!(plain.linked().encode(), 999_424);
    }

    #[test]
    fn other_widths_are_invalid_and_a_chunk_can_be_too_small_or_too_large_for_layers() {
        for width in [0, 3, 62 * 16, 61 * 8, 63 * 8, u32::MAX] {
            assert_eq!(ChunkLayout::decode(width), ChunkLayout::Invalid { width });
        }
        let has_room = |width| ChunkLayout::decode(width).possible_lanes().is_some();
        assert_eq!([8, 16, 1 << 26, 1 << 27].map(has_room), [false, true, true, false]);
    }
}
