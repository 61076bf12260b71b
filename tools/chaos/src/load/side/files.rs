//! Synced files on a mounted ext4 volume. At the end it is attached and mounted again, and must have them all.

use std::fs;
use std::time::Duration;

use anyhow::{Context, ensure};
use tokio::time::sleep;

use super::SideLoadProgress;
use crate::region::backends::client::MountClient;
use crate::region::backends::command;
use crate::region::faults::blocking;

/// Later rounds overwrite the oldest file.
const FILES: u64 = 1_000;
const PACE: Duration = Duration::from_millis(50);

fn content(round: u64) -> String {
    format!("{round:15}\n").repeat(1_024)
}

/// Writes until stopped; returns the number of files written.
pub(super) async fn run(
    client: MountClient,
    volume: String,
    progress: SideLoadProgress,
) -> anyhow::Result<u64> {
    let (folder, mut rounds) = (client.mount_point(), 0);
    let file = move |round: u64| folder.join((round % FILES).to_string());
    while !progress.is_ending() {
        // In another process: one that waits for a paused daemon cannot exit, so a killed run could not be cleaned up.
        let to = format!("of={}", file(rounds).display());
        blocking(move || command::run(&["dd", "conv=fsync", &to], &content(rounds))).await?;
        progress.answered();
        rounds += 1;
        sleep(PACE).await;
    }
    blocking(move || {
        client.unmount(&volume)?;
        client.mount(&volume, &[])?;
        for round in rounds.saturating_sub(FILES)..rounds {
            let found = fs::read(file(round)).with_context(|| format!("read file {round}"))?;
            ensure!(found == content(round).as_bytes(), "file {round} has changed");
        }
        client.unmount(&volume).map(|()| rounds)
    })
    .await
}
