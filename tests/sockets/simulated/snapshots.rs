//! Snapshots whose first transfer fails.

use super::calls::{create, create_of};
use crate::zone::ZoneCalls;
use crate::zone::simulated::{ZoneLayout, member, simulate};
use ashlar_proto::v1;

/// Chunks per volume: enough that the state exceeds a connection's window.
const CHUNKS: [u64; 8] = [1_024; 8];
/// Bytes of the snapshot received when the member is killed.
const BEGINNING: u64 = 64 << 10;
/// Lower bound of the snapshot's size.
const WHOLE: u64 = 3 << 19;

#[test]
fn a_member_that_is_killed_in_the_middle_of_a_snapshot_has_it_in_the_end() {
    simulate(ZoneLayout { compact_after: 8, ..ZoneLayout::ZONE }, async |zone| {
        let leader = zone.ready().await;
        let late = zone.members().find(|id| *id != leader).unwrap();
        zone.kill(member(late)).await;
        for (number, chunks) in CHUNKS.into_iter().enumerate() {
            create_of(&zone, leader, &format!("large-{number}"), chunks).await.unwrap();
        }
        for number in 0..20 {
            create(&zone, leader, &number.to_string()).await.unwrap();
        }
        zone.slow_down(member(leader), member(late)).await;
        let before = zone.received(late);
        zone.start(member(late)).await;
        let begun = async || (zone.received(late) > before + BEGINNING).then_some(());
        zone.until("the first of the snapshot has come", begun).await;
        zone.kill(member(late)).await;
        let before = zone.received(late);
        zone.start(member(late)).await;
        let applied = async |id, consistency: v1::Consistency| {
            let ask =
                v1::ListMembersRequest { consistency: consistency.into(), ..Default::default() };
            let members = zone.cluster(id).list_members(ask).await.ok()?.into_inner();
            Some(members.revision?.index)
        };
        let all = applied(leader, v1::Consistency::Linearizable).await.unwrap();
        let whole = async || applied(late, v1::Consistency::Stale).await.filter(|has| *has >= all);
        zone.until("the member has everything", whole).await;
        assert!(zone.received(late) > before + WHOLE, "it had the snapshot already");
    });
}
