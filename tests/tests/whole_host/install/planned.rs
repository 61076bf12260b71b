//! Network changes and drills on hosts that `cluster init` has made.

use super::*;

/// The mistake of April 2011: the primary network's traffic is sent over the small network, which has no way for it.
const SHIFT: &str =
    "--apply 'ip route add 10.1.0.0/25 via 10.2.0.1' --undo 'ip route del 10.1.0.0/25'";

const DRILL: &str = r#"about = "each kind of fault"
stall-max = "30s"
step = [
  { at = "1s", fault = "pause", of = "node:12", for = "3s" },
  { at = "6s", fault = "cut", of = "node:12", network = "both", for = "3s" },
  { at = "11s", fault = "kill", of = "node:12", for = "1s" },
]"#;

fn change_networks([one, two, three, _]: &[Host; 4]) {
    let change = "command ashlar network change --watch 10s --tolerate 5s";
    let harmless = format!("{change} --apply 'touch changed' --undo 'rm changed'");
    let is_shifted = || two.must("ip route").contains("/25");
    let stuck = || one.must("ashlar incident list -o json | grep stuck_millis");
    let before = stuck();
    let await_networks = || {
        wait::until("all nodes to report their networks", WITHIN, || {
            one.run("ashlar network check").status.success().then_some(())
        })
    };
    await_networks();
    refused(two, &format!("{change} --apply true --undo ./typo"), 2, "programs exist");
    std::thread::scope(|scope| {
        scope.spawn(|| refused(two, &format!("{change} {SHIFT}"), 1, "it is undone"));
        wait::until("the shift", WITHIN, || is_shifted().then_some(()));
        refused(three, &harmless, 4, "the change on host-2 has failed");
    });
    assert!(!is_shifted() && !one.folder.join("changed").exists());
    assert!(one.must("ashlar health").contains("ZONE_NETWORK_CHANGE"));
    one.must("ashlar network change --resume");
    await_health(one);
    await_networks();
    three.must(&format!("{harmless} && test -e changed"));
    assert_eq!(stuck(), before, "no volume was stuck");

    await_networks();
    let killed = two
        .run("sh -c 'exec ashlar network change --apply \"kill -9 $$\" --undo \"touch undone\"'");
    assert!(!killed.status.success());
    wait::until("the undo of a killed command", WITHIN, || {
        one.folder.join("undone").exists().then_some(())
    });
    one.must("ashlar node maintenance node-12 --end");
}

#[test]
fn a_harmful_network_change_is_undone_and_a_drill_needs_the_zones_consent() {
    let Some(machines) = machines() else { return };
    let [one, two, three, _] = &machines.0;
    let mut enter = "init".to_owned();
    for host in [one, two, three] {
        let addresses =
            format!("--address 10.1.0.1{0} --replication-address 10.2.0.1{0}", host.number);
        let said = host.must(&format!("apt install ./ashlar.deb && ashlar cluster {enter} --store /srv/disk-1 {addresses} 2>&1"));
        if host.number == 1 {
            assert!(said.contains("no backup") && said.contains("recycle bin"), "{said}");
            enter = format!("join {}", token_in(&said));
        }
    }
    await_health(one);
    one.must("ashlar volume create db --size 256MiB --wait && ashlar attach db");
    let file =
        Path::new("/proc").join(&one.first).join("root/var/lib/ashlar/attach/db/fuse/volume");
    let writer = Writer::start_apart(&file, 256, 256);
    change_networks(&machines.0);

    fs::write(one.folder.join("all.toml"), DRILL).unwrap();
    let drill = "ashlar chaos drill --backend installed --file all.toml --nodes 12 --volumes db --minutes 5";
    refused(one, drill, 4, "drills.fault_seconds_max");
    one.must("ashlar config set drills.fault_seconds_max 30");
    await_health(one);
    one.must(drill);
    await_health(one);
    one.must("ashlar chaos drill pause-leader --backend installed --volumes db --minutes 5 --stall-max 30s --members $(ashlar controlplane members | grep -o '^member-[0-9]*' | paste -sd,)");
    assert!(one.must("ashlar events").contains("node-12 has restarted"));
    writer::assert_there(&file, &writer.finish());
}
