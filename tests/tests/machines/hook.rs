//! The hook for libvirt, called as libvirt 9 calls it.

use std::fs::{self, File};
use std::process::Command;

use ashlar_tests::binary;
use ashlar_tests::cluster::Cluster;

use super::{Driver, on, zone};

/// With these volumes, and with devices that are not the hook's.
fn domain(uuid: &str, volumes: &[&str]) -> String {
    let device = |kind: &str, path: &str| {
        format!(
            "    <{kind} type='vhostuser'>\n      <source type='unix' path='{path}.sock'/>\n    </{kind}>\n"
        )
    };
    let ours: String =
        volumes.iter().map(|name| device("disk", &format!("FOLDER/{name}"))).collect();
    let others = device("disk", "/elsewhere/other") + &device("interface", "FOLDER/net");
    format!("<domain>\n  <uuid>{uuid}</uuid>\n  <devices>\n{ours}{others}  </devices>\n</domain>\n")
}

/// Its output, or its error.
fn call(cluster: &Cluster, host: &str, step: &str, xml: &str) -> Result<String, String> {
    let [input, folder] = ["xml", "run"].map(|end| cluster.folder().join(format!("{host}.{end}")));
    fs::write(&input, xml.replace("FOLDER", folder.to_str().unwrap())).unwrap();
    let output = Command::new(binary::repository().join("packaging/libvirt-hook"))
        .args(["guest", step, if step == "release" { "end" } else { "begin" }, "-"])
        .env("PATH", format!("{}:/usr/bin:/bin", binary::ashlar().parent().unwrap().display()))
        .env("ASHLAR_DEV_DIR", cluster.folder())
        .env("ASHLAR_ATTACH_DIR", cluster.folder().join(host))
        .env("ASHLAR_LIBVIRT_DIR", folder)
        .env("ASHLAR_LIBVIRT_USER", nix::unistd::geteuid().to_string())
        .stdin(File::open(input).unwrap())
        .output()
        .unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
}

#[test]
fn the_libvirt_hook_ends_only_what_it_has_attached_and_stands_by_only_for_a_migration() {
    let cluster = zone();
    let hook = |host, step, xml: &str| call(&cluster, host, step, xml).unwrap();
    let fails_to_start = |host, xml: &str, why| {
        let said = call(&cluster, host, "prepare", xml).unwrap_err();
        assert!(said.contains(why), "{said}");
        hook(host, "release", xml);
    };
    let is_attached = || cluster.json("volume show disk")["state"] == "in-use";
    let guest = domain("a", &["disk"]);
    fails_to_start("one", &domain("a", &["disk", "missing"]), "VOLUME_NOT_FOUND");
    assert!(!is_attached());
    cluster.line(&format!("attach disk {}", on(&cluster, "one")));
    fails_to_start("one", &guest, "attach volume disk");
    cluster.line(&format!("detach disk {}", on(&cluster, "one")));

    hook("one", "prepare", &guest);
    for step in ["migrate", "prepare", "release"] {
        assert_eq!(hook("one", step, &domain("b", &[])), "");
    }
    fails_to_start("one", &domain("c", &["disk"]), "in use by the domain a");
    // Migrations that fail, before and after the target is prepared.
    hook("two", "migrate", &guest);
    fails_to_start("two", &guest, "VOLUME_IN_USE");
    hook("two", "prepare", &hook("two", "migrate", &guest));
    hook("two", "release", &guest);
    assert!(!cluster.folder().join("two.run/disk.sock").exists());

    hook("two", "prepare", &hook("two", "migrate", &guest));
    for host in ["one", "two"] {
        assert!(Driver::connect(&cluster, &format!("{host}.run/disk")).unwrap().write(0, 1, 4096));
    }
    ashlar_tests::wait::for_started_programs();
    hook("one", "release", &guest);
    assert!(is_attached());
    hook("two", "release", &domain("a", &[]));
    assert!(!is_attached());
}
