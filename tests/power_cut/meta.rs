//! The metadata store: sled with our own syncs.

use std::path::Path;

use ashlar_env::meta::{MetaBatch, MetaStore, OpenedAs, SledOptions, SledStore, SledTuning};

use super::{acknowledge, check, sized, value};

#[test]
fn the_metadata_store_keeps_what_was_flushed() {
    check("sled", sized(3, 30));
}

fn open_sled(folder: &Path) -> (SledStore, OpenedAs) {
    let options = SledOptions { folder: folder.join("meta"), tuning: SledTuning::default() };
    SledStore::open(&options).unwrap()
}

pub(super) fn write_sled(folder: &Path) {
    let (store, _) = open_sled(folder);
    for n in 1..u64::MAX {
        let mut batch = MetaBatch::new(n);
        batch.put(format!("key {n:08}"), value(n));
        store.commit(batch).unwrap();
        store.flush().unwrap();
        acknowledge(n);
    }
}

pub(super) fn find_in_sled(folder: &Path, acknowledged: u64) -> Result<(), String> {
    let (store, found) = open_sled(folder);
    if found != OpenedAs::Existing {
        return Err(format!("{found:?}"));
    }
    let applied = store.applied_index().unwrap();
    for n in 1..=acknowledged {
        let key = format!("key {n:08}");
        if store.get(key.as_bytes()).unwrap() != Some(value(n)) {
            return Err(format!("{key} of {acknowledged} is missing, applied {applied}"));
        }
    }
    if applied < acknowledged { Err(format!("{applied} < {acknowledged}")) } else { Ok(()) }
}
