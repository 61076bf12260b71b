//! x

mod cluster;
mod host;
mod names;
mod steps;

use ashlar_model::restore::{SMALL_SCENES, Switches, list_harms};
use ashlar_types::level::FeatureLevel;
use steps::Replay;

#[test]
fn tmp_print() {
    for switches in [Switches::RULES_ALONE, Switches::PRODUCT] {
        println!("====");
        for scene in SMALL_SCENES {
            for finding in
                list_harms(scene, switches).list.iter().filter(|finding| finding.harm.is_loss())
            {
                let results = [4, 5].map(|level| {
                    std::panic::catch_unwind(|| {
                        let mut replay = Replay::of(scene, FeatureLevel(level));
                        let left = finding.trace.len() - replay.follow(&finding.trace);
                        (left, replay.finish())
                    })
                    .ok()
                });
                println!("{results:?} {}: {finding}", scene.name);
            }
        }
    }
}
