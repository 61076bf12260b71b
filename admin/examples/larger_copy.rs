//! Takes a snapshot of a volume, restores it as `copy` in a zone, and doubles the size of that.
//!
//! `cargo run -p ashlar-admin --example larger_copy -- ADDRESS VOLUME ZONE`

use ashlar_admin::{Admin, Failure, v1};

#[tokio::main]
async fn main() -> Result<(), Failure> {
    let [endpoints, volume, zone] =
        [1, 2, 3].map(|at| std::env::args().nth(at).unwrap_or_default());
    run(&endpoints, &volume, &zone).await
}

pub(crate) async fn run(endpoints: &str, volume: &str, zone: &str) -> Result<(), Failure> {
    let admin = Admin::new(endpoints)?;
    let take = v1::CreateSnapshotRequest { volumes: vec![volume.into()], ..Default::default() };
    let snapshot = admin.snapshot(take).await?.remove(0);
    let restore = v1::RestoreSnapshotRequest {
        snapshot: snapshot.id,
        zone: zone.into(),
        name: "copy".into(),
        wait: true, // Only a filled volume can grow.
        ..Default::default()
    };
    let copy = admin.restore(restore).await?;
    admin.grow(&copy.id, 2 * snapshot.size_bytes).await?;
    Ok(())
}
