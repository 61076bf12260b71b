//! The readers and standby attachments that have polled this leader lately. It keeps them in memory, to list them and to keep
//! a revert from beginning under them.

use crate::health::CLIENT_SILENT_AFTER;
use crate::time::millis;
use ashlar_proto::v1;
use ashlar_types::{Time, VolumeId};
use std::collections::BTreeMap;
use std::time::Duration;

/// For the readers of a volume, and again for its standbys, which many readers must not hide.
const LISTED_MAX: usize = 64;
const ZONE_MAX: usize = 16_384;
const NAME_CHARS_MAX: usize = 128;

#[derive(Debug, Default)]
pub(crate) struct HeardReaders {
    /// By volume, whether it is a standby, and process.
    polled: BTreeMap<(VolumeId, bool, u64), (Time, v1::VolumeReader)>,
    /// When a reader of each volume last got its token. Its first poll comes some seconds later.
    admitted: BTreeMap<VolumeId, Time>,
}

impl HeardReaders {
    pub(crate) fn on_admitted(&mut self, now: Time, id: VolumeId) {
        self.admitted.insert(id, now);
    }

    /// How long ago the last reader of a volume got its token, if that was lately.
    pub(crate) fn since_admission(&self, now: Time, id: VolumeId) -> Option<Duration> {
        self.admitted.get(&id).map(|admitted| now.since(*admitted))
    }

    pub(crate) fn on_poll(&mut self, now: Time, id: VolumeId, reader: &v1::VolumeReader) {
        let key = |process| (id, reader.standby_for_generation != 0, process);
        if self.polled.contains_key(&key(reader.process))
            || (self.polled.len() < ZONE_MAX
                && self.polled.range(key(0)..=key(u64::MAX)).count() < LISTED_MAX)
        {
            let printable = reader.client_name.chars().filter(|it| !it.is_control());
            let client_name = printable.take(NAME_CHARS_MAX).collect();
            self.polled
                .insert(key(reader.process), (now, v1::VolumeReader { client_name, ..*reader }));
        }
    }

    pub(crate) fn forget_silent(&mut self, now: Time) {
        self.polled.retain(|_, (heard, _)| now.since(*heard) < CLIENT_SILENT_AFTER);
        self.admitted.retain(|_, admitted| now.since(*admitted) < CLIENT_SILENT_AFTER);
    }

    /// Without the standbys that have taken over, or no longer can.
    pub(crate) fn of(&self, now: Time, id: VolumeId, volume: &v1::Volume) -> Vec<v1::VolumeReader> {
        let is_current = |reader: &v1::VolumeReader| match reader.standby_for_generation {
            0 => true,
            source if volume.attachment.is_some() => volume.generation <= source,
            source => volume.generation <= volume.generation_floor.max(source.saturating_add(1)),
        };
        let all =
            self.polled.range((id, false, 0)..=(id, true, u64::MAX)).map(|(_, (heard, reader))| {
                v1::VolumeReader { heard_millis_ago: millis(now.since(*heard)), ..reader.clone() }
            });
        let mut readers: Vec<_> = all.filter(is_current).collect();
        readers.sort_by(|one, other| one.client_name.cmp(&other.client_name));
        readers
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_readers_take_bounded_memory_hide_no_standby_and_are_forgotten() {
        let id: VolumeId = "vol-a-0123456789abcdef0123456789abcdef".parse().unwrap();
        let mut heard = HeardReaders::default();
        for process in 0..=100 {
            let (client_name, standby_for_generation) = ("a\n".repeat(1000), process / 100);
            let reader = v1::VolumeReader {
                client_name,
                process,
                standby_for_generation,
                heard_millis_ago: 0,
            };
            heard.on_poll(Time::ZERO, id, &reader);
        }
        let listed = heard.of(Time::ZERO, id, &v1::Volume::default());
        assert_eq!(listed.len(), LISTED_MAX + 1);
        assert!(listed.iter().all(|reader| reader.client_name == "a".repeat(NAME_CHARS_MAX)));
        heard.forget_silent(Time::ZERO + CLIENT_SILENT_AFTER);
        assert!(heard.polled.is_empty());
    }
}
