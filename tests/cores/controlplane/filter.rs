//! List filters: which volumes match.

use super::*;
use ashlar_controlplane_core::describe::HealthCounts;
use ashlar_controlplane_core::describe::filter::{Filter, VolumeState};

fn admitted(zone: &Zone, filter: &str, counts: HealthCounts) -> Vec<String> {
    let filter = Filter::parse(filter).unwrap();
    let volumes = zone.state.volumes();
    volumes
        .filter(|volume| {
            let grows = zone.state.grows_to(volume.id).is_some();
            filter.admits(&volume.name, VolumeState::of(volume), grows, counts)
        })
        .map(|volume| volume.name.clone())
        .collect()
}

#[test]
fn a_volume_is_listed_if_every_term_of_the_filter_holds() {
    let mut zone = Zone::with_volume();
    zone.create(None, "db-1").unwrap();
    zone.create(None, "db-2").unwrap();
    zone.apply(ZoneAction::MarkReady { volumes: [volume_id(1), volume_id(2)].into() });
    zone.attach("client", false).unwrap();
    let whole = HealthCounts { total: 4, whole: 4, ..HealthCounts::default() };
    for (filter, wanted) in [
        ("", &["v", "db-1", "db-2"][..]),
        ("state=in-use", &["v"]),
        ("state=available", &["db-1"]),
        ("state=creating", &["db-2"]),
        ("attached=false", &["db-1", "db-2"]),
        ("growing=true", &[]),
        ("name=db-*", &["db-1", "db-2"]),
        ("name=db", &[]),
        ("name=db-* AND state=creating", &["db-2"]),
        ("name=v AND chunks=degraded", &[]),
        ("name=v AND chunks=whole", &["v"]),
    ] {
        assert_eq!(admitted(&zone, filter, whole), wanted, "{filter}");
    }
    let (degraded, stuck) =
        (HealthCounts { degraded: 1, ..whole }, HealthCounts { degraded: 1, stuck: 1, ..whole });
    assert_eq!(admitted(&zone, "name=v AND chunks=degraded", degraded), ["v"]);
    // A volume is classified by its worst chunk, as in the output.
    assert_eq!(admitted(&zone, "name=v AND chunks=degraded", stuck), Vec::<String>::new());
    assert_eq!(admitted(&zone, "name=v AND chunks=stuck", stuck), ["v"]);
}
