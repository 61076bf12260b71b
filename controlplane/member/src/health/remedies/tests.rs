//! The causes and remedies of faults on installed hosts.

use super::super::{evaluate, inventory};
use super::*;

/// Three installed hosts with a member and two drives each.
fn zone() -> v1::GetStatusResponse {
    let node = |id: u32| {
        let (host, disk) = (id % 256, id / 256 + 1);
        let mount_point = format!("/srv/disk {disk}");
        v1::Node {
            id,
            state: v1::NodeState::Up.into(),
            primary_address: format!("10.0.0.{host}:720{disk}"),
            host: format!("h{host}-10.0.0.{host}"),
            host_name: format!("h{host}"),
            replicas: 1,
            stores: vec![v1::Store { id: id.to_string(), ..Default::default() }],
            drives: vec![v1::ReportedDrive {
                node: id,
                has_own_unit: true,
                folder: format!("{mount_point}/store"),
                mount_point,
                device: "/dev/sdb".into(),
                serial: format!("S{id}"),
                store: id.to_string(),
            }],
            ..Default::default()
        }
    };
    let member = |id| v1::Member {
        id,
        address: format!("10.0.0.{id}:7100"),
        host_name: format!("h{id}"),
        reachable: true,
        ..Default::default()
    };
    v1::GetStatusResponse {
        zone: "a".into(),
        leader: 1,
        nodes: [1, 257, 2, 258, 3, 259].map(node).into(),
        members: [1, 2, 3].map(member).into(),
        chunks: Some(v1::ChunkCounts { total: 1, degraded: 1, ..Default::default() }),
        ..Default::default()
    }
}

fn stop(node: &mut v1::Node, absence: v1::NodeAbsence) {
    (node.state, node.absence) = (v1::NodeState::Dead.into(), absence.into());
}

fn fail_drive(node: &mut v1::Node, fault: StoreFault) {
    stop(node, v1::NodeAbsence::Refusing);
    let (folder, store) = (node.drives[0].folder.clone(), node.id.to_string());
    node.failed_stores = vec![v1::FailedStore {
        folder,
        store,
        error: "no".into(),
        fault: fault.into(),
        since_unix_millis: 0,
    }];
}

/// The cause and the remedy that all warnings have in common.
fn only_advice(status: &v1::GetStatusResponse) -> (String, String) {
    let checks = evaluate(status, 0).checks.into_iter().filter(super::super::counts);
    let mut advice: Vec<_> = checks.map(|check| (check.root_cause, check.remedy)).collect();
    assert!(advice.len() > 1, "{advice:?}");
    advice.dedup();
    assert_eq!(advice.len(), 1, "{advice:?}");
    advice.remove(0)
}

#[test]
fn a_dead_drive_is_one_cause_with_one_command() {
    let mut status = zone();
    fail_drive(&mut status.nodes[3], StoreFault::Broken);
    let (cause, remedy) = only_advice(&status);
    assert_eq!(cause, "drive /srv/disk 2 of h2 (/dev/sdb, serial number S258) has failed");
    assert!(
        remedy.contains("; then on h2, run `ashlar drive replace '/srv/disk 2'`. "),
        "{remedy}"
    );
    let host = inventory::list("a", &status.nodes, &status.members).remove(1);
    let drives = Vec::from_iter(host.drives.iter().map(|it| (it.state(), it.serial.as_str())));
    assert_eq!(drives, [(v1::HardwareState::Up, "S2"), (v1::HardwareState::Failed, "S258")]);
    assert_eq!((host.state(), &host.remedy), (v1::HardwareState::Impaired, &remedy));
}

#[test]
fn a_host_that_refuses_connections_is_running_and_a_silent_one_is_not() {
    let advice = |absence| {
        let mut status = zone();
        status.nodes[4..].iter_mut().for_each(|node| stop(node, absence));
        status.members[2].reachable = false;
        only_advice(&status).1
    };
    let restart = "on h3, run `systemctl restart ashlar-member ashlar-node@3 ashlar-node@259`. ";
    assert!(advice(v1::NodeAbsence::Refusing).starts_with(restart));
    assert!(advice(v1::NodeAbsence::Silent).starts_with("power on h3, "));
}

#[test]
fn hosts_that_share_a_name_go_by_their_labels_and_count_as_two() {
    let mut status = zone();
    status.nodes[2..].iter_mut().for_each(|node| node.host_name = "twin".into());
    status.members[1..].iter_mut().for_each(|member| member.host_name = "twin".into());
    let names =
        Vec::from_iter(hosts_of(&status.nodes, &status.members).into_iter().map(|it| it.name));
    assert_eq!(names, ["h1", "h2-10.0.0.2", "h3-10.0.0.3"]);
    assert_eq!(super::super::hosts::count(&status.nodes), 3);
}

#[test]
fn without_reports_the_steps_of_two_dead_nodes_name_their_nodes() {
    let mut status = zone();
    status.nodes.iter_mut().for_each(|node| (node.host_name, node.drives) = Default::default());
    status.members.iter_mut().for_each(|member| member.host_name.clear());
    status.nodes[3].replicas = 0;
    [3, 5].into_iter().for_each(|at| stop(&mut status.nodes[at], v1::NodeAbsence::Refusing));
    let (_, remedy) = only_advice(&status);
    assert!(
        remedy.contains("node-258: start it, or remove it")
            && remedy.contains("node-259: start it"),
        "{remedy}"
    );
}

#[test]
fn no_remedy_for_a_pod_names_a_command_of_the_package() {
    let faults: [fn(&mut v1::Node); 4] = [
        |node| stop(node, v1::NodeAbsence::Refusing),
        |node| stop(node, v1::NodeAbsence::Silent),
        |node| fail_drive(node, StoreFault::Blank),
        |node| fail_drive(node, StoreFault::Broken),
    ];
    for fault in faults {
        let mut status = zone();
        status.nodes.iter_mut().for_each(|node| node.in_pod = true);
        status.nodes[4..].iter_mut().for_each(fault);
        status.members[2].reachable = false;
        let (_, remedy) = only_advice(&status);
        assert!(remedy.contains("storage pod on h3"), "{remedy}");
        assert!(
            ["systemctl", "journalctl", "ashlar drive"].iter().all(|it| !remedy.contains(it)),
            "{remedy}"
        );
    }
}
