//! A second cell on hosts that `cluster init` has made.

use super::*;

#[test]
fn a_host_founds_a_cell_another_moves_to_it_and_a_project_calls_only_that() {
    let Some(machines) = machines() else { return };
    let [one, two, three, client] = &machines.0;
    let enter = |host: &Host, how: &str| {
        host.must(&format!(
            "ashlar cluster {how} --store /srv/disk-1 --address 10.1.0.1{} 2>&1",
            host.number
        ))
    };
    machines.0.iter().for_each(|host| drop(host.must("apt install ./ashlar.deb")));
    machines
        .0
        .iter()
        .for_each(|host| drop(host.must("install -d -o ashlar -g ashlar /srv/backups")));
    let said = enter(one, "init --repository /srv/backups");
    assert!(said.contains("recycle bin for") && said.contains("schedule daily"), "{said}");
    assert!(one.must("ashlar snapshot schedule list").contains("backup"));
    one.must(
        "ashlar volume create gone --size 1MiB --copies 1 --wait && ashlar volume delete gone",
    );
    one.must("ashlar volume undelete gone && ashlar volume delete gone --purge --wait");
    one.must("ashlar snapshot schedule delete daily");
    // The installation exists now, so the command leaves it as its operator has made it.
    assert!(!enter(one, "init --repository /srv/backups").contains("recycle bin"));
    assert!(one.must("ashlar snapshot schedule list").contains("no schedules"));
    enter(two, &format!("join {}", token_in(&said)));
    one.must("ashlar volume recycle-bin 7d");
    assert!(
        enter(three, &format!("join {} --cell a2", token_in(&said))).contains("zone a, cell a2")
    );
    assert_eq!(three.must("cat /etc/ashlar/zone").trim(), "a");

    one.must("ashlar cluster retire 10.1.0.12");
    let manual = include_str!("../../../../docs/operate/cells.md");
    two.must(manual.lines().find(|line| line.starts_with("systemctl disable")).unwrap());
    two.must(manual.lines().find(|line| line.starts_with("rm -r")).unwrap());
    enter(two, &format!("join {} --cell a2", one.must("ashlar cluster token").trim()));
    assert!(one.must("ashlar node list --zone a2").contains("node-12"));

    one.must("ashlar zone place shop --cell a2");
    client.must(&format!(
        "ashlar cluster join {}",
        one.must("ashlar cluster token --project shop").trim()
    ));
    one.must("systemctl disable --now ashlar-member");
    assert!(
        client
            .must("ashlar volume create shop.db --size 64MiB --copies 2 --wait")
            .contains("vol-a2-")
    );
    client.must("ashlar volume delete shop.db && ashlar volume undelete shop.db");
}
