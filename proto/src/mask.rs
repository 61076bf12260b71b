//! Read masks: which fields of a volume or a node an answer contains.
//!
//! A mask names top-level fields only. The lists below fail to compile when the schema gets a new
//! field.

use crate::v1;

/// Messages that a mask applies to.
pub trait Masked {
    /// Names of all fields.
    const FIELDS: &'static [&'static str];

    /// Clears every field that is not in `paths`.
    fn keep(&mut self, paths: &[String]);
}

macro_rules! masked {
    ($($message:ident { $($field:ident),* $(,)? })*) => {
        $(impl Masked for v1::$message {
            const FIELDS: &'static [&'static str] = &[$(stringify!($field)),*];

            fn keep(&mut self, paths: &[String]) {
                let Self { $($field),* } = self;
                $(if !paths.iter().any(|path| path == stringify!($field)) {
                    *$field = Default::default();
                })*
            }
        })*
    };
}

masked! {
    Volume {
        id, name, geometry, copies_wanted, copies_min, state, generation, attachment, chunks, publication,
        created_unix_millis, chunks_at_risk, at_risk, error_after_millis, growing_to_bytes, limits,
        restore, revert, encryption_key, copies_target, generation_floor, master_key, readers,
        standby_hosts, locality, part_of, drive_class, chunks_off_class,
        local_snapshots, linked_to, written_bytes,
        schedules, absent_hosts,
    }
    Node {
        id, store, state, cause, primary_address, replication_address, capacity_bytes, used_bytes,
        heartbeat_millis_ago, start, replicas, primaries, zone, stores, drain, rack, peers,
        promised_bytes, balance, headroom_bytes, readopt_window_millis, searches, copied_bytes,
        primary_use, replication_use, quarantine, build, failed_stores, discarded_writes,
        maintenance, local_primaries, starved, host, drive_class, labels_pending,
        rebuild_room_bytes, short_of_cpu, starting, host_name, drives, absence, in_pod,
    }
}

/// The first path that is not a field of the message.
#[must_use]
pub fn unknown<M: Masked>(paths: &[String]) -> Option<&str> {
    paths.iter().map(String::as_str).find(|path| !M::FIELDS.contains(path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mask_keeps_what_it_names_and_nothing_else() {
        let whole =
            v1::Volume { id: "i".into(), name: "n".into(), copies_min: 2, ..Default::default() };
        let mut masked = whole.clone();
        masked.keep(&["name".into(), "copies_min".into()]);
        assert_eq!(masked, v1::Volume { id: String::new(), ..whole });
        let paths = ["id".to_owned(), "geometry.size_bytes".to_owned()];
        assert_eq!(unknown::<v1::Volume>(&paths), Some("geometry.size_bytes"));
        assert_eq!(unknown::<v1::Node>(&paths[..1]), None);
    }
}
