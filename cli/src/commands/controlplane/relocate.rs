//! `ashlar controlplane move`: tells a zone the new addresses of its members.

use std::time::Duration;

use ashlar_admin::Failure;
use ashlar_cli_base::connect::{ZoneClient, client_token};
use ashlar_proto::v1;

const WHAT: &str = "move members";
const TOLD_WITHIN: Duration = Duration::from_secs(1);

pub(super) fn parse(text: &str) -> Result<v1::MemberAddress, &'static str> {
    let read =
        text.split_once('=').filter(|(_, address)| ashlar_env::address::is_host_and_port(address));
    let read = read.and_then(|(member, address)| {
        Some((member.trim_start_matches("member-").parse().ok()?, address.to_owned()))
    });
    read.map(|(member, address)| v1::MemberAddress { member, address })
        .ok_or("write MEMBER=HOST:PORT, as in 1=10.1.0.21:7100")
}

/// Returns a client that knows the new addresses, and the zone.
pub(super) fn run(
    known: &ZoneClient,
    zone: Option<String>,
    addresses: Vec<v1::MemberAddress>,
) -> Result<(ZoneClient, String), Failure> {
    let new: Vec<String> = addresses.iter().map(|one| one.address.clone()).collect();
    let control = ZoneClient::of([&new, known.endpoints()].concat()).with_timeout(known.within());
    // A wrong address would cut a member off.
    let mut zone = zone;
    for address in &new {
        let own = ZoneClient::of(vec![address.clone()])
            .with_timeout(known.within())
            .ask(&format!("reach the member at {address}"), &v1::ListZonesRequest {})?;
        zone.get_or_insert(own.zone);
    }
    let request = v1::MoveMembersRequest {
        zone: zone.unwrap_or_default(),
        addresses,
        client_token: client_token(),
        dry_run: false,
    };
    // Every member is told. Those that reach no leader refuse the call, but use the addresses to find or elect one.
    let is_done = |address: &String| {
        ZoneClient::of(vec![address.clone()]).with_timeout(TOLD_WITHIN).ask(WHAT, &request).is_ok()
    };
    if control.endpoints().iter().filter(|address| is_done(address)).count() == 0 {
        control.ask(WHAT, &request)?;
    }
    Ok((control, request.zone))
}
