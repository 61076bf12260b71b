//! Creates a volume, writes to it, reads from it and deletes it.
//!
//! `cargo run -p ashlar-client --example hello -- ADDRESS...`

use ashlar_client::{Client, ClientError};
use std::time::Duration;

#[tokio::main]
async fn main() -> Result<(), ClientError> {
    run(std::env::args().skip(1).collect()).await
}

pub(crate) async fn run(endpoints: Vec<String>) -> Result<(), ClientError> {
    let client = Client::connect(endpoints).await?;
    let id = client.create_volume("hello", 64 << 20).send().await?.id;
    let volume = client.attach(&id).send().await?;
    volume.write(4096, "hello, world".into()).await?;
    assert_eq!(volume.read(4096, 12).await?, "hello, world");
    volume.detach(Duration::from_secs(30)).await?;
    client.delete_volume(&id).await
}
