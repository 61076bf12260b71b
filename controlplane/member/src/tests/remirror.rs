//! How placement and missing replicas are reported to operators, a page at a time.

use super::*;

mod limit;

fn listed(world: &mut World, volume: &str, page_size: u32) -> Vec<v1::Remirror> {
    let (mut all, mut page_token) = (Vec::new(), String::new());
    for _page in 0..100 {
        let volume = volume.to_owned();
        let request =
            v1::ListRemirrorsRequest { volume, page_size, page_token, ..Default::default() };
        let Reply::ListRemirrors(page) = world.ask(&Request::ListRemirrors(request)).unwrap()
        else {
            panic!("the answer of another call")
        };
        assert!(page_size == 0 || page.remirrors.len() <= page_size as usize);
        all.extend(page.remirrors);
        page_token = page.next_page_token;
        if page_token.is_empty() {
            return all;
        }
    }
    panic!("no page is the last one")
}

#[test]
fn chunks_that_lost_a_copy_are_listed_whole_whatever_the_size_of_a_page() {
    let mut world = World::new(71);
    world.settle();
    world.create("v").unwrap();
    assert!(listed(&mut world, "", 0).is_empty());
    (1..=2).for_each(|node| world.dies(NodeId(node)));
    // Their primaries are elected anew, which leaves replicas behind.
    world.until("two chunks are listed, alone and together", |world| {
        let alone = listed(world, "v", 1);
        let count = |all: &[v1::Remirror]| all.iter().map(|one| one.chunks).sum::<u32>();
        let (one_by_one, at_once) = (listed(world, "", 1), listed(world, "", 0));
        alone.len() > 1
            && alone.iter().all(|one| one.chunks == 1 && one.name == "v" && !one.cause.is_empty())
            && [count(&one_by_one), count(&at_once)] == [count(&alone); 2]
    });
    let wrong = v1::ListRemirrorsRequest { page_token: "x".into(), ..Default::default() };
    let refused = world.ask(&Request::ListRemirrors(wrong)).unwrap_err();
    assert_eq!(refused.fields[0].0, "page_token");
}

#[test]
fn a_zone_says_how_many_chunks_lack_copies_and_how_many_searches_there_may_be() {
    let mut world = World::new(73);
    world.settle();
    world.create("v").unwrap();
    let budget = |world: &mut World| {
        let request = v1::ListRemirrorsRequest { page_size: 1, ..Default::default() };
        match world.ask(&Request::ListRemirrors(request)).unwrap() {
            Reply::ListRemirrors(page) => page.budget.unwrap(),
            other => panic!("{other:?}"),
        }
    };
    let well = v1::RemirrorBudget { searches_per_second: 100, ..Default::default() };
    assert_eq!(budget(&mut world), well);
    (1..=2).for_each(|node| world.dies(NodeId(node)));
    world.until("replicas are missing", |world| budget(world).chunks > 1);
}

#[test]
fn places_are_explained_for_a_chunk_that_there_is_or_a_volume_that_there_could_be() {
    let mut world = World::new(72);
    world.settle();
    world.create("v").unwrap();
    let mut explain = |request| -> Result<v1::ExplainPlacementResponse, ApiError> {
        match world.ask(&Request::ExplainPlacement(request))? {
            Reply::ExplainPlacement(reply) => Ok(reply),
            other => panic!("{other:?}"),
        }
    };
    let of_chunk =
        |chunk| v1::ExplainPlacementRequest { volume: "v".into(), chunk, ..Default::default() };
    let answer = explain(of_chunk(0)).unwrap();
    let holds = |node: &&v1::ExplainedNode| node.outcome() == v1::PlacementOutcome::Holds;
    assert_eq!((answer.nodes.len(), answer.nodes.iter().filter(holds).count()), (4, 3));
    let refused = explain(of_chunk(99)).unwrap_err();
    assert_eq!(refused.fields[0].0, "chunk");
    let new = v1::ExplainPlacementRequest { size_bytes: 64 * MIB, copies: 5, ..Default::default() };
    assert!(explain(new).unwrap().problem.contains("4 of the 5 nodes"));
    assert!(explain(v1::ExplainPlacementRequest::default()).is_err(), "a volume without a size");
}
