//! The directory, when calls race each other.

use super::*;

#[test]
fn of_a_placement_and_a_create_that_both_pass_the_leader_only_the_first_is_applied() {
    let mut world = World::new(1);
    world.settle();
    let cells = ["a", "a2"].map(|cell| v1::CellMembers { cell: cell.into(), members: Vec::new() });
    ask!(world, ShareCells { sender: "a2", part_of: "a", cells: cells.clone() }).unwrap();
    for (project, turn, refusal) in [("one", 0, "WRONG_CELL"), ("two", 1, "INCORRECT_STATE")] {
        let mut both = [
            Request::PlaceProject(v1::PlaceProjectRequest {
                project: project.into(),
                cell: "a2".into(),
                ..Default::default()
            }),
            Request::CreateVolume(v1::CreateVolumeRequest {
                name: format!("{project}.db"),
                size_bytes: MIB,
                ..Default::default()
            }),
        ];
        both.rotate_left(turn);
        let [first, second] =
            both.map(|request| world.call(world.serving().unwrap(), request, 5_000));
        world.until("answers", |world| world.answers.contains_key(&second));
        assert!(world.answers[&first].is_ok());
        assert_eq!(world.answers[&second].as_ref().unwrap_err().reason_name(), refusal);
    }

    // A first cell that was restored learns again what it has placed.
    let projects = [v1::PlacedProject { project: "lost".into(), cell: "a2".into() }];
    ask!(world, ShareCells { sender: "a2", part_of: "a", projects: projects }).unwrap();
    assert_eq!(ask!(world, PlaceProject { project: "lost" }).unwrap().cell, "a2");

    ask!(world, RegisterZone { other: "a2", remove: true }).unwrap();
    ask!(world, ShareCells { sender: "a2", part_of: "a", cells: cells }).unwrap_err();
    world.create("one.db").unwrap();
}

#[test]
fn a_rescued_first_cell_takes_no_project_that_it_may_have_given_away() {
    let mut world = World::new(2);
    world.settle();
    let cells = ["a", "a2"].map(|cell| v1::CellMembers { cell: cell.into(), members: Vec::new() });
    ask!(world, ShareCells { sender: "a2", part_of: "a", cells: cells }).unwrap();
    world.rescue_without(|world| drop(ask!(world, PlaceProject { project: "shop", cell: "a2" })));
    world.settle();
    assert!(world.create("shop.db").unwrap_err().message.contains("another cell"));
    ask!(world, ResumeZone { client_token: "early" }).unwrap();
    world.create("shop.db").unwrap();
    let projects = [v1::PlacedProject { project: "shop".into(), cell: "a2".into() }];
    ask!(world, ShareCells { sender: "a2", part_of: "a", projects: projects }).unwrap();
    assert!(
        ask!(world, GetStatus {}).unwrap().health.unwrap().directory_faults[0].contains("shop.db")
    );
}
