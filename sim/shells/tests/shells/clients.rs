//! A client that attaches volumes, and its choice of members.

use crate::calls::create;
use crate::play::play;
use crate::stage::{Cast, STORY, member, timed};
use std::time::Duration;

#[test]
fn an_attach_finds_another_member_when_its_first_falls_silent() {
    play(Cast::ZONE, async |stage| {
        stage.ready().await;
        let volume = create(&stage, 1, "volume").await.unwrap();
        let mut client = stage.client();
        // The client keeps using the member that answered last.
        client.map(&volume, &[], Duration::from_secs(5)).await.unwrap();
        stage.silence(STORY, &member(1));
        let within = Duration::from_secs(20);
        let attach = client.attach(&volume, "program", "token", false, None, within);
        let (took, attached) = timed(attach).await;
        assert_eq!(attached.unwrap().map.generation.0, 1);
        assert!(took < Duration::from_secs(10), "it took {took:?}");
        // The silent member also received the call; it yields the same attachment.
        stage.reconnect(STORY, &member(1));
        let again = client.attach(&volume, "program", "token", false, None, within).await;
        assert_eq!(again.unwrap().map.generation.0, 1);
    });
}
