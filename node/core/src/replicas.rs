//! The replicas of a node, by chunk.
//!
//! Each has its own allocation. Inside the nodes of the tree, which are half empty, they would take twice the memory,
//! and each step of a search would miss the processor's caches.

use crate::replica::Replica;
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use ashlar_types::ChunkId;
use core::ops::RangeBounds;

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Replicas(BTreeMap<ChunkId, Box<Replica>>);

impl Replicas {
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn contains(&self, chunk: &ChunkId) -> bool {
        self.0.contains_key(chunk)
    }

    pub(crate) fn get(&self, chunk: &ChunkId) -> Option<&Replica> {
        self.0.get(chunk).map(Box::as_ref)
    }

    pub(crate) fn get_mut(&mut self, chunk: &ChunkId) -> Option<&mut Replica> {
        self.0.get_mut(chunk).map(Box::as_mut)
    }

    pub(crate) fn insert(&mut self, chunk: ChunkId, replica: Replica) {
        self.0.insert(chunk, Box::new(replica));
    }

    pub(crate) fn remove(&mut self, chunk: &ChunkId) -> Option<Box<Replica>> {
        self.0.remove(chunk)
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = &Replica> {
        self.0.values().map(Box::as_ref)
    }

    pub(crate) fn values_mut(&mut self) -> impl Iterator<Item = &mut Replica> {
        self.0.values_mut().map(Box::as_mut)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&ChunkId, &Replica)> {
        self.range(..)
    }

    pub(crate) fn range(
        &self,
        chunks: impl RangeBounds<ChunkId>,
    ) -> impl Iterator<Item = (&ChunkId, &Replica)> {
        self.0.range(chunks).map(|(chunk, replica)| (chunk, replica.as_ref()))
    }

    pub(crate) fn range_mut(
        &mut self,
        chunks: impl RangeBounds<ChunkId>,
    ) -> impl Iterator<Item = &mut Replica> {
        self.0.range_mut(chunks).map(|(_, replica)| replica.as_mut())
    }
}
