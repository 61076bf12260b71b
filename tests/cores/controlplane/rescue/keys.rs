//! Changes of keys, and what a rescue makes of those that it has missed.

use super::*;
use ashlar_controlplane_core::state::modify::VolumeChange;
use ashlar_controlplane_core::state::modify::keys::KeyChange;

fn encrypt(zone: &mut Zone) {
    let change = VolumeChange { key: "k".into(), master_key: "1".into(), ..Default::default() };
    zone.apply(ZoneAction::ModifyVolume { token: None, volume: volume_id(1), change });
}

fn rewrap(zone: &mut Zone, (key_before, master_key_before): (&str, &str)) {
    let change = KeyChange {
        key: "l".into(),
        master_key: "2".into(),
        key_before: key_before.into(),
        master_key_before: master_key_before.into(),
        ..Default::default()
    };
    zone.apply(ZoneAction::ChangeKey { volume: Some(volume_id(1)), change });
}

fn keys(zone: &Zone) -> (&str, &str) {
    (zone.state.volume_key(volume_id(1)), zone.state.master_key(volume_id(1)))
}

#[test]
fn of_two_claims_or_rewraps_the_first_counts() {
    let mut zone = Zone::with_volume();
    for master_key in ["1", "9"] {
        let change = KeyChange { master_key: master_key.into(), ..Default::default() };
        zone.apply(ZoneAction::ChangeKey { volume: None, change });
        assert_eq!(zone.state.claimed_master_key(""), Some("1"));
    }
    encrypt(&mut zone);
    for outdated in [("j", "1"), ("k", "")] {
        rewrap(&mut zone, outdated);
        assert_eq!(keys(&zone), ("k", "1"));
    }
    rewrap(&mut zone, ("k", "1"));
    assert_eq!((keys(&zone), zone.state.claimed_master_key("")), (("l", "2"), Some("2")));
}

#[test]
fn nodes_bring_back_a_rotation_but_begin_no_encryption() {
    let mut rescued = Rescued::at(4, encrypt, |zone| rewrap(zone, ("k", "1")));
    rescued.hear_all();
    assert_eq!(keys(&rescued.zone), ("l", "2"));
    let mut plain = Rescued::at(4, |_| (), encrypt);
    plain.hear_all();
    assert_eq!(keys(&plain.zone), ("", ""));
}
