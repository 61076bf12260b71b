//! Whom a volume is published to, and what makes the zone forget that.

use super::*;
use ashlar_controlplane_core::state::publication::PublicationChange;

fn change(zone: &mut Zone, name: &str, withdraw: bool, migratable: bool) -> bool {
    let change = PublicationChange { client_name: name.into(), withdraw, migratable };
    zone.apply(ZoneAction::Publish { token: None, volume: volume_id(1), change }).answer.is_ok()
}

fn published(zone: &Zone) -> Option<String> {
    zone.state.publication(volume_id(1)).map(|known| known.client_names.concat())
}

fn attach_as(zone: &mut Zone, name: &str) {
    let (volume, client_name) = (volume_id(1), name.into());
    zone.apply(ZoneAction::Attach { token: None, volume, client_name, force: true })
        .answer
        .unwrap();
}

#[test]
fn a_volume_is_published_to_one_client_or_for_a_migration_to_two() {
    let zone = &mut Zone::with_volume();
    attach_as(zone, "a");
    assert!(change(zone, "b", false, true) && change(zone, "b", true, false));
    assert_eq!(published(zone), None, "the source is not disowned");
    assert!(!change(zone, "b", false, false));
    assert!(change(zone, "a", false, true) && change(zone, "b", false, true));
    assert!(!change(zone, "c", false, true));
    assert!(change(zone, "", true, false));
    assert_eq!(published(zone).unwrap(), "");
    assert!(!change(zone, "b", false, true), "its holder is no source of a migration");
    for name in ["a", "b"] {
        let (volume, generation) = (volume_id(1), Generation(0));
        zone.apply(ZoneAction::Detach { token: None, volume, generation, force: true });
        assert!(change(zone, name, false, false) && !change(zone, "c", false, false));
    }
}

#[test]
fn a_rescue_forgets_publications() {
    let rescued = Rescued::at(4, |zone| assert!(change(zone, "a", false, true)), |_| ());
    assert_eq!(published(&rescued.zone), None);
}
