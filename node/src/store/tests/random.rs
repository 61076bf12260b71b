//! Random work on a small file system, with pending reads and repeated power cuts.

use ashlar_env::rng::Rng;

use super::*;

fn below(rng: &mut SeededRng, end: u32) -> u32 {
    u32::try_from(rng.below(end.into())).unwrap()
}

fn random_record(rng: &mut SeededRng, model: &Model, may_replace: bool) -> Record {
    let (n, mark) = (below(rng, 3), u8::try_from(1 + below(rng, 250)).unwrap());
    let first = below(rng, 4) * 256 + [0, 8, 24, 240][below(rng, 4) as usize];
    let left = CHUNK_BLOCKS - first;
    match below(rng, if may_replace { 20 } else { 18 }) {
        0..7 => fill(n, first, 1 + below(rng, 3), mark),
        7..14 => fill(n, first, (16 + below(rng, 12)).min(left), mark),
        14 => zero(n, first, 1 + below(rng, 15)),
        15 | 16 => zero(n, first / 256 * 256, 256),
        17 => zero(n, first, left),
        18 => Record::Erase { chunk: chunk(n) },
        _ => {
            let known = model.state.get(chunk(n));
            let (epoch, was) =
                known.map_or((1, 1), |r| (r.config.epoch.0, r.replica.incarnation.0));
            adopt(n, epoch + 1, was + u64::from(below(rng, 2)))
        }
    }
}

fn marks(n: u32, data: &BlockData) -> Blocks {
    data.iter().filter_map(|(block, bytes)| Some(((n, block), bytes?.1[0]))).collect()
}

fn run_short_of_space(seed: u64) -> Result<(), String> {
    let rng = &mut SeededRng::new(seed);
    let capacity_bytes = [12, 16, 32, 128][below(rng, 4) as usize] << 20;
    let options = StoreOptions {
        journal_bytes: 2 << 20,
        capacity_bytes,
        engine: EngineChoice::Inline,
        ..SMALL
    };
    let disk = MemDisk::new();
    disk.set_capacity(Some([7, 11, 15, 19][below(rng, 4) as usize] << 20));
    let mut rig = Rig::try_open(&disk, &options).unwrap();
    let (mut history, mut reads) = (vec![Model::default()], Vec::new());
    for nth in 0..300 {
        let mut outcome = Ok(());
        match below(rng, 40) {
            0..16 => append_some(&mut rig, &mut history, rng),
            16..24 => outcome = rig.step().map(drop),
            24..31 => {
                if rig.publishing.is_none() && rig.parts.shared.lock().job.is_some() {
                    for (n, job, wanted) in reads.drain(..) {
                        let found = rig.parts.reader.run(vec![job]).remove(0).result;
                        if !disk.is_powered_off() && found.map(|d| marks(n, &d)) != Ok(wanted) {
                            return Err(format!("step {nth}: a pending read has changed"));
                        }
                    }
                }
                outcome = (0..4).try_for_each(|_| rig.apply_one_turn().map(drop));
            }
            31 | 32 => rig.parts.shared.lock().checkpoint_wanted = true,
            33 => drop(rig.grow()),
            34 => drop(rig.parts.shared.lock().release_space()),
            35 => disk.stop_after(1 + rng.below(12)),
            _ => {
                let (n, first) = (below(rng, 3), below(rng, 4) * 256);
                let range = BlockRange::new(first, 256);
                let request = ReadRequest { ticket: 0, chunk: chunk(n), range, status_only: false };
                let wanted = history.last().unwrap().blocks.range((n, first)..(n, first + 256));
                let wanted: Blocks = wanted.map(|(at, mark)| (*at, *mark)).collect();
                match StoreShared::begin_read(&mut rig.parts.shared.lock(), request) {
                    ResolvedRead::Disk(job) => reads.push((n, job, wanted)),
                    ResolvedRead::Memory(data) if marks(n, &data) == wanted => {}
                    ResolvedRead::Memory(_) => return Err(format!("step {nth}: a wrong read")),
                }
            }
        }
        if !disk.is_powered_off() {
            outcome.map_err(|error| format!("step {nth}: {error:?}"))?;
            rig.check_slots();
            continue;
        }
        disk.crash(rng);
        reads.clear();
        let durable = usize::try_from(rig.durable()).unwrap();
        rig = Rig::try_open(&disk, &options).map_err(|error| format!("step {nth}: {error:?}"))?;
        let blocks = rig.blocks().map_err(|error| format!("step {nth}: {error:?}"))?;
        let found = Model { blocks, state: rig.parts.state.clone() };
        if !history[durable..].contains(&found) {
            return Err(format!("step {nth}: another state after a power cut"));
        }
        history = vec![found];
    }
    Ok(())
}

#[test]
fn a_store_that_is_short_of_space_stays_correct() {
    for seed in nightly(40..44, 0..240) {
        assert_eq!(run_short_of_space(seed), Ok(()), "seed {seed}");
    }
}

fn append_some(rig: &mut Rig, history: &mut Vec<Model>, rng: &mut SeededRng) {
    let (before, count) = (history.len(), 1 + below(rng, 2));
    let mut records = Vec::new();
    for _ in 0..count {
        let mut next = history.last().unwrap().clone();
        records.push(random_record(rng, &next, count == 1));
        next.apply(records.last().unwrap());
        history.push(next);
    }
    let taken = rig.append_as(records, count == 1 && below(rng, 2) == 0);
    if taken.is_err() {
        history.truncate(before);
    }
}
