//! A client that attaches volumes, and its choice of members.

use super::calls::create;
use crate::zone::simulated::{TESTER, ZoneLayout, member, simulate, timed};
use std::time::Duration;

#[test]
fn an_attach_finds_another_member_when_its_first_falls_silent() {
    simulate(ZoneLayout::ZONE, async |zone| {
        zone.ready().await;
        let volume = create(&zone, 1, "volume").await.unwrap();
        let mut client = zone.client();
        // The client keeps using the member that answered last.
        client.map(&volume, &[], Duration::from_secs(5)).await.unwrap();
        zone.silence(TESTER, &member(1));
        let within = Duration::from_secs(20);
        let attach = client.attach(&volume, "program", "token", false, None, within);
        let (took, attached) = timed(attach).await;
        assert_eq!(attached.unwrap().map.generation.0, 1);
        assert!(took < Duration::from_secs(10), "it took {took:?}");
        // The silent member also received the call; it yields the same attachment.
        zone.reconnect(TESTER, &member(1));
        let again = client.attach(&volume, "program", "token", false, None, within).await;
        assert_eq!(again.unwrap().map.generation.0, 1);
    });
}
