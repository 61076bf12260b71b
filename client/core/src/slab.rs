//! A bounded table with 16-bit slot numbers, so that a request id can contain the slot of its part.

use alloc::vec::Vec;

/// Values in numbered slots. The slot freed last is used first, so the table stays small.
#[derive(Debug)]
pub(crate) struct Slab<T> {
    slots: Vec<Option<T>>,
    free: Vec<u16>,
    len_max: usize,
}

impl<T> Slab<T> {
    pub(crate) const fn new(len_max: usize) -> Self {
        Self { slots: Vec::new(), free: Vec::new(), len_max }
    }

    pub(crate) fn len(&self) -> usize {
        self.slots.len() - self.free.len()
    }

    pub(crate) fn room(&self) -> usize {
        self.len_max - self.len()
    }

    /// Inserts a value and returns its slot.
    ///
    /// # Panics
    /// If the table is full: check [`Self::room`] first.
    pub(crate) fn insert(&mut self, value: T) -> u16 {
        assert!(self.room() > 0, "the table is full");
        let slot = self.free.pop().map_or(self.slots.len(), usize::from);
        match self.slots.get_mut(slot) {
            Some(free) => *free = Some(value),
            None => self.slots.push(Some(value)),
        }
        let Ok(slot) = u16::try_from(slot) else { unreachable!("slot {slot} has no number") };
        slot
    }

    /// The value in a slot, if it is in use.
    pub(crate) fn find(&self, slot: u16) -> Option<&T> {
        self.slots.get(usize::from(slot))?.as_ref()
    }

    /// The value in a slot.
    ///
    /// # Panics
    /// If the slot is not in use.
    pub(crate) fn get(&self, slot: u16) -> &T {
        let Some(value) = self.find(slot) else { unreachable!("slot {slot} is not in use") };
        value
    }

    /// The same, but mutable.
    pub(crate) fn get_mut(&mut self, slot: u16) -> &mut T {
        let value = self.slots.get_mut(usize::from(slot)).and_then(Option::as_mut);
        let Some(value) = value else { unreachable!("slot {slot} is not in use") };
        value
    }

    /// Empties a slot.
    ///
    /// # Panics
    /// If the slot is not in use.
    pub(crate) fn remove(&mut self, slot: u16) -> T {
        let value = self.slots.get_mut(usize::from(slot)).and_then(Option::take);
        let Some(value) = value else { unreachable!("slot {slot} is not in use") };
        self.free.push(slot);
        value
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (u16, &T)> {
        (0_u16..).zip(&self.slots).filter_map(|(slot, value)| Some((slot, value.as_ref()?)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_are_used_again() {
        let mut slab = Slab::new(2);
        let a = slab.insert('a');
        let b = slab.insert('b');
        assert_eq!(slab.room(), 0);
        assert_eq!((slab.remove(a), slab.find(a), slab.room()), ('a', None, 1));
        assert_eq!(slab.insert('d'), a);
        assert_eq!(slab.iter().map(|(s, v)| (s, *v)).collect::<Vec<_>>(), [(a, 'd'), (b, 'b')]);
    }

    #[test]
    #[should_panic(expected = "the table is full")]
    fn the_bound_holds() {
        let mut slab = Slab::new(1);
        slab.insert('a');
        slab.insert('b');
    }
}
