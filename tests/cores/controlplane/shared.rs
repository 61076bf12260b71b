//! What a zone keeps for all its hosts: settings, certificates and authorities.

use super::*;
use ashlar_controlplane_core::state::config::ConfigRecord;
use ashlar_controlplane_core::state::settings::RevocationRecord;
use ashlar_controlplane_core::state::trust::{AuthorityRecord, CertificateRecord, TrustChange};

fn change(zone: &mut Zone, change: TrustChange) {
    zone.state
        .apply(&ZoneCommand { at_millis: 0, action: ZoneAction::ChangeTrust { change } })
        .answer
        .unwrap();
}

/// Whether it is recorded.
fn issue(zone: &mut Zone, name: &str, [token_id, token_secret]: [&str; 2]) -> bool {
    let new = CertificateRecord {
        name: name.into(),
        expires_millis: 1 << 47,
        life_millis: 1 << 30,
        token_id: token_id.into(),
        token_secret: token_secret.into(),
        ..Default::default()
    };
    change(zone, TrustChange { certificate: Some(new.clone()), ..Default::default() });
    zone.state.certificate(&new).is_some()
}

#[test]
fn the_history_of_settings_is_bounded_and_keeps_what_holds() {
    let mut zone = Zone::new();
    let changes = (0..300).map(|number| ("busy", Some(number.to_string())));
    let first = [("old", Some("1".to_owned())), ("gone", Some("1".to_owned())), ("gone", None)];
    for (key, value) in first.into_iter().chain(changes) {
        let change = ConfigRecord { key: key.into(), value, ..Default::default() };
        zone.apply(ZoneAction::SetConfig { token: None, change }).answer.unwrap();
    }
    assert_eq!(
        zone.state.zone_config(),
        [("busy".into(), "299".into()), ("old".into(), "1".into())].into()
    );
    assert_eq!(zone.state.config_history().count(), 257);
}

#[test]
fn a_token_serves_its_first_user_until_that_is_revoked() {
    let zone = &mut Zone::new();
    assert!(issue(zone, "client/one", ["t", "first"]) && issue(zone, "node/a/1", ["t", "first"]));
    assert!(!issue(zone, "client/two", ["t", "second"]));
    let revocations = vec![RevocationRecord { name: "client/one".into(), at_millis: 1 }];
    change(zone, TrustChange { revocations, ..Default::default() });
    assert!(!issue(zone, "client/renamed", ["t", "first"]) && issue(zone, "client/two", ["u", ""]));
}

#[test]
fn a_project_cannot_fill_the_table_of_certificates() {
    let zone = &mut Zone::new();
    let issued =
        (0..2_000).take_while(|number| issue(zone, &format!("client/shop/{number}"), ["t", ""]));
    assert_eq!(issued.count(), 1_024);
    assert!(issue(zone, "client/blog/1", ["u", ""]));
}

#[test]
fn of_two_new_authorities_the_first_stays() {
    let zone = &mut Zone::new();
    for key in ["first", "second"] {
        let authority =
            Some(AuthorityRecord { step: 1, next_key: key.into(), ..Default::default() });
        change(zone, TrustChange { authority, ..Default::default() });
    }
    assert_eq!(zone.state.authority().unwrap().next_key, "first");
}
