//! A raw block volume follows its virtual machine, with the calls that KubeVirt causes.

use super::*;

/// Without the host's cache, as QEMU must for a migration.
fn io(path: &Path, command: &str) -> bool {
    let mut qemu = Command::new("qemu-io");
    // Its locks are the host's, which the nodes share here.
    let disk = format!("driver=host_device,locking=off,filename={}", path.display());
    qemu.args(["-t", "directsync", "--image-opts", &disk, "-c", command])
        .output()
        .unwrap()
        .status
        .success()
}

#[test]
fn a_raw_block_volume_migrates_there_and_back_with_one_writer_at_a_time() {
    let Some(cluster) = zone() else { return };
    let names = ["one", "two"];
    let nodes = names.map(|name| Plugin::csi(&cluster, name));
    let claim = |kind, migratable| CreateVolumeRequest {
        capabilities: vec![in_mode(kind, 5)],
        ..volume("disk", 8, kind, &[("migratable", migratable)])
    };
    for refused in [claim("block", "false"), claim("ext4", "true")] {
        assert_eq!(nodes[0].refusal("Controller/CreateVolume", refused), Code::InvalidArgument);
    }
    let Volume { volume_id: id, context, .. } = nodes[0].create(claim("block", "true"));
    let stage = |node: usize| StageRequest {
        capability: Some(in_mode("block", 5)),
        context: context.clone(),
        ..nodes[node].stage(&id, "")
    };
    let start = |node: usize| {
        nodes[node].allow(names[node], stage(node)).unwrap();
        nodes[node].publish_as(stage(node), false)
    };
    let end = |node: usize| {
        nodes[node].unpublish(&id);
        nodes[node].fence(names[node], &id).unwrap();
    };
    let (source, target) = (start(0), start(1));
    assert_eq!(nodes[0].allow("three", stage(0)).unwrap_err().code(), Code::FailedPrecondition);
    assert!(io(&source, "write -P 1 0 4k") && io(&target, "read -P 1 0 4k"));
    nodes[0].fence("two", &id).unwrap();
    assert!(!io(&target, "write -P 9 0 4k"), "it is withdrawn");
    end(1);
    assert!(io(&source, "write -P 2 0 4k"), "a failed migration costs the source nothing");
    assert!(io(&start(1), "write -P 3 4k 4k") && !io(&source, "write -P 9 0 4k"));
    end(0);
    // Back, and there again, with a guest that is idle.
    start(0);
    end(1);
    start(1);
    assert!(io(&source, "write -P 4 8k 4k"), "it may write until the migration ends");
    end(0);
    assert!(io(&target, "write -P 5 12k 4k"));
    (2..6).for_each(|n| assert!(io(&target, &format!("read -P {n} {}k 4k", (n - 2) * 4))));
    end(1);
    assert!(!is_attached(&cluster, &id));
}
