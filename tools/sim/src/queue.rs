//! A queue of events in order of time; events of the same time keep the order in which they were added.
//!
//! The heap orders small keys that refer to the events, because events are large and a heap moves its entries
//! often.

use crate::world::SimEvent;
use ashlar_types::Time;
use std::cmp::Reverse;
use std::collections::BinaryHeap;

/// Scheduled events.
#[derive(Debug, Default)]
pub(crate) struct EventQueue {
    /// Time, sequence number and slot of each event.
    order: BinaryHeap<Reverse<(Time, u64, usize)>>,
    places: Vec<Option<SimEvent>>,
    free: Vec<usize>,
    scheduled: u64,
}

impl EventQueue {
    /// Adds an event after all others of the same time.
    pub(crate) fn push(&mut self, at: Time, event: SimEvent) {
        self.scheduled += 1;
        let place = match self.free.pop() {
            Some(place) => place,
            None => {
                self.places.push(None);
                self.places.len() - 1
            }
        };
        if let Some(slot) = self.places.get_mut(place) {
            *slot = Some(event);
        }
        self.order.push(Reverse((at, self.scheduled, place)));
    }

    /// Time of the next event.
    pub(crate) fn next_at(&self) -> Option<Time> {
        self.order.peek().map(|Reverse((at, ..))| *at)
    }

    /// Removes and returns the next event.
    pub(crate) fn pop(&mut self) -> Option<SimEvent> {
        let Reverse((_, _, place)) = self.order.pop()?;
        self.take(place)
    }

    fn take(&mut self, place: usize) -> Option<SimEvent> {
        self.free.push(place);
        self.places.get_mut(place).and_then(Option::take)
    }

    /// Drops all events of a kind.
    pub(crate) fn drop_all(&mut self, of_kind: impl Fn(&SimEvent) -> bool) {
        let order = core::mem::take(&mut self.order);
        for Reverse((at, number, place)) in order.into_sorted_vec() {
            let dropped = self.places.get(place).and_then(Option::as_ref).is_none_or(&of_kind);
            if dropped {
                self.take(place);
            } else {
                self.order.push(Reverse((at, number, place)));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::world::SimEvent;

    fn name(event: &SimEvent) -> String {
        format!("{event:?}").split(' ').next().unwrap().to_owned()
    }

    fn at_of(queue: &mut EventQueue) -> Vec<(u64, String)> {
        std::iter::from_fn(|| {
            let at = queue.next_at()?.as_nanos();
            queue.pop().map(|event| (at, name(&event)))
        })
        .collect()
    }

    #[test]
    fn events_come_by_time_and_then_as_they_were_scheduled_and_a_kind_can_be_dropped() {
        let mut queue = EventQueue::default();
        let at = Time::from_nanos;
        queue.push(at(5), SimEvent::Work { client: 0, process: 0 });
        queue.push(at(3), SimEvent::ClientTick { client: 0, process: 0 });
        queue.push(at(5), SimEvent::Observe);
        queue.push(at(3), SimEvent::Work { client: 0, process: 0 });
        assert_eq!(queue.pop().map(|event| name(&event)), Some("ClientTick".into()));
        queue.push(at(5), SimEvent::ClientTick { client: 0, process: 0 });
        queue.drop_all(|event| matches!(event, SimEvent::Observe));
        let left = at_of(&mut queue);
        let names: Vec<(u64, &str)> = left.iter().map(|(at, name)| (*at, name.as_str())).collect();
        assert_eq!(names, [(3, "Work"), (5, "Work"), (5, "ClientTick")]);
    }
}
