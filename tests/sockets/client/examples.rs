//! Runs the library's examples on a zone, and checks that its guide quotes them.
#![allow(dead_code, reason = "the tests take the place of each example's `main`")]

use super::demo::Demo;
use ashlar_client::{Client, ErrorReason};

#[path = "../../../client/examples/hello.rs"]
mod hello;
#[path = "../../../client/examples/takeover.rs"]
mod takeover;

#[tokio::test]
async fn the_examples_run_and_leave_no_volume() {
    let zone = Demo::start(1 << 20).await;
    hello::run(zone.endpoints()).await.unwrap();
    takeover::run(zone.endpoints()).await.unwrap();
    let client = Client::connect(zone.endpoints()).await.unwrap();
    for name in ["hello", "takeover"] {
        assert_eq!(
            client.volume(name).await.unwrap_err().reason(),
            Some(ErrorReason::VolumeNotFound)
        );
    }
    let elsewhere = client.create_volume("far", 4096).zone("z").send().await;
    assert_eq!(elsewhere.unwrap_err().reason(), Some(ErrorReason::UnknownZone));
}

#[test]
fn all_code_of_the_guide_is_from_the_examples() {
    let examples = [
        include_str!("../../../client/examples/hello.rs"),
        include_str!("../../../client/examples/takeover.rs"),
        include_str!("../../../admin/examples/larger_copy.rs"),
    ];
    let blocks: Vec<_> =
        include_str!("../../../docs/use/library.md").split("```rust").skip(1).collect();
    assert_eq!(blocks.len(), examples.len());
    for (block, example) in blocks.iter().zip(examples) {
        let code = block.split_once("```").unwrap().0;
        assert!(example.replace("\n    ", "\n").contains(code), "{code}");
    }
}
