//! Damaged and malicious objects give an error: never a panic, wrong data, or more memory than a valid one.

use super::super::manifest::{Manifest, ManifestRecord};
use super::super::pack::{FrameEntry, NewBlock, PackIndex, PackRef, assemble, compress};
use super::super::table::SegmentTable;
use super::*;
use proptest::collection::vec;
use proptest::prelude::*;

#[tokio::test(start_paused = true)]
async fn damage_to_any_object_is_named_and_yields_no_wrong_data() {
    let world = World::new(0).await;
    world.volumes.write(0, [1, 2, 20_000]);
    let snapshot = world.take().await;
    let wanted = world.volumes.at(0, snapshot.taken_unix_millis);
    let objects: Vec<_> =
        world.store.inner.list(Some(&"volumes".into())).try_collect().await.unwrap();
    for path in objects.iter().filter(|object| object.size > 0).map(|object| &object.location) {
        let whole = world.store.inner.get(path).await.unwrap().bytes().await.unwrap();
        let flipped = (0..whole.len()).step_by(3).map(|at| {
            let mut bytes = whole.to_vec();
            bytes[at] ^= 1 << (at % 8);
            Bytes::from(bytes)
        });
        let mut noticed = 0;
        for damaged in flipped.chain([0, 5, whole.len() - 1].map(|length| whole.slice(..length))) {
            world.store.inner.put(path, damaged.into()).await.unwrap();
            match world.content(&world.other(), &snapshot.id).await {
                // A frame has bits that mean nothing.
                Ok(content) => assert_eq!(content, wanted),
                Err(error) => {
                    assert!(error.to_string().contains(path.as_ref()), "{error}");
                    noticed += 1;
                }
            }
        }
        // Only an operator reads the spare.
        let is_spare = path.filename() == Some("spare-catalog");
        assert!(if is_spare { noticed == 0 } else { noticed > whole.len() / 4 }, "{path}");
        world.store.inner.put(path, whole.into()).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_after_a_damaged_one_starts_afresh() {
    let world = World::new(0).await;
    world.volumes.write(0, [1]);
    world.take().await;
    for object in world.data_objects().await {
        world.store.inner.delete(&object.location).await.unwrap();
    }
    let next = world.take().await;
    assert_eq!(world.content(&world.repository, &next.id).await.unwrap(), [(1, 1)].into());
}

#[tokio::test]
async fn a_frame_cannot_expand_beyond_its_size() {
    let world = World::new(0).await;
    let content = block(1);
    let mut frames =
        compress(&[NewBlock { number: 0, digest: digest(&content), content: &content }]).unwrap();
    frames[0].1 = zstd::bulk::compress(&content.repeat(65), 1).unwrap().into();
    frames[0].0.bytes = frames[0].1.len().try_into().unwrap();
    let present: Vec<bool> = (0..SEGMENT_BLOCKS).map(|block| block == 0).collect();
    let (pack, parts) = assemble((1, 0), frames, &present);
    world.repository.put(&pack.name.path(volume(0)), parts.into_iter().collect()).await.unwrap();
    let table = world.repository.table(volume(0), &[pack]).await.unwrap();
    assert!(matches!(
        world.repository.blocks(volume(0), &table, 0..1).await,
        Err(SnapshotError::Damaged(_))
    ));
}

#[test]
fn a_later_format_asks_for_an_upgrade() {
    let mut bytes = seal(&Catalog::default()).to_vec();
    bytes[7] = 2;
    assert!(
        unseal::<Catalog>(&"x".into(), &bytes)
            .unwrap_err()
            .to_string()
            .contains("version 2: upgrade")
    );
}

fn number() -> impl Strategy<Value = u32> {
    prop_oneof![0..4_u32, 16_380..16_386_u32, any::<u32>()]
}

proptest! {
    #[test]
    fn any_index_is_refused_or_places_its_blocks_inside_its_pack(
        frames in vec((number(), vec(number(), 0..70), 0..2_usize), 0..4),
        data in number(),
        extra in vec(number(), 0..2),
    ) {
        let entry = |(bytes, blocks, spare): (u32, Vec<u32>, usize)| FrameEntry { bytes, digests: vec![0; (blocks.len() + spare) * 16], blocks };
        let frames: Vec<FrameEntry> = frames.into_iter().map(entry).collect();
        let frame_bytes = frames.iter().fold(0_u32, |sum, frame| sum.wrapping_add(frame.bytes));
        let pack = PackRef { segment: 0, name: ObjectName { attempt: 0, digest: [0; 16] }, frame_bytes, index_bytes: 1 };
        let runs = [vec![0, data, 16_384_u32.wrapping_sub(data)], extra].concat();
        if let Some(table) = SegmentTable::new(&[pack], &[PackIndex { segment: 0, frames, runs }]) {
            let places: Vec<_> = (0..SEGMENT_BLOCKS).filter_map(|block| table.place(block)).collect();
            prop_assert!(places.len() == data as usize && places.iter().all(|place| place.frame < frame_bytes));
        }
    }

    #[test]
    fn any_manifest_is_refused_or_within_its_bounds(size in any::<u64>(), shift in 0..64_u32, rows in vec([number(), number(), number()], 0..20), cut in 0..2_usize) {
        let row = |[segment, frames, index]: [u32; 3]| [&segment.to_le_bytes()[..], &[0; 24], &frames.to_le_bytes(), &index.to_le_bytes()].concat();
        let packs: Vec<u8> = rows.into_iter().flat_map(row).skip(cut).collect();
        let mut record = ManifestRecord::default();
        (record.size, record.packs) = (size >> shift << 12, packs);
        if let Some(manifest) = Manifest::decode(record) {
            for pack in &manifest.packs {
                let segment = u64::from(pack.segment);
                prop_assert!(segment * SEGMENT_BYTES < manifest.size && pack.frame_bytes < 70 << 20);
                prop_assert!(manifest.packs_of(segment).contains(pack) && manifest.packs_of(segment).len() <= PACKS_MAX);
            }
        }
    }

    #[test]
    fn any_bytes_are_no_record(mut bytes in vec(any::<u8>(), 0..64), has_magic in any::<bool>()) {
        if has_magic {
            bytes.splice(..0, MAGIC);
        }
        prop_assert!(unseal::<Catalog>(&"x".into(), &bytes).is_err());
    }
}
