//! Waits until a volume's requests have completed, and tells a slow volume from one that is stuck.

use super::timeouts::CLOSE_WITHIN;
use crate::daemon_api::protocol::ANSWER_WITHIN;
use crate::volume::Volume;
use ashlar_client_core::Progress;
use std::time::Duration;
use tokio::sync::watch;
use tokio::sync::watch::error::RecvError;

/// How long an orderly stop waits without progress: a failover takes a second or two.
pub(super) const FLUSH_WITHIN: Duration = Duration::from_secs(5);
/// Limit on its total wait, for a volume that is slow but makes progress.
const QUIESCE_WITHIN: Duration = Duration::from_secs(15);

// A command that timed out too early would consider the daemon dead. After the drain, both the volume and the control
// plane may need their full timeouts.
const _: () =
    assert!(QUIESCE_WITHIN.as_secs() + 2 * CLOSE_WITHIN.as_secs() < ANSWER_WITHIN.as_secs());

/// Returns once every earlier write is durable and the primary of every chunk with requests is known. This includes
/// allocated zeroes, which a flush does not wait for.
pub(super) async fn quiesce(volume: &Volume) {
    // A fenced or closed volume has no writes to wait for.
    if let Err(error) = volume.flush().await {
        tracing::info!(%error, "the last flush of the volume failed");
    }
    if wait_settled(volume.progress()).await.is_err() {
        tracing::debug!("the volume's task has exited");
    }
}

/// Waits until the primaries are known and the currently pending allocations have completed. Later ones do not count,
/// because a client might never pause.
async fn wait_settled(mut progress: watch::Receiver<Progress>) -> Result<(), RecvError> {
    let last = progress.borrow().allocations.map(|(_, last)| last);
    let have_ended = |now: &Progress| now.allocations.is_none_or(|(first, _)| Some(first) > last);
    progress.wait_for(|now| now.is_settled && have_ended(now)).await.map(drop)
}

/// Returns once the volume's oldest pending request has not changed for this long, also if there is none.
pub(super) async fn wait_until_stalled(mut progress: watch::Receiver<Progress>, within: Duration) {
    loop {
        let known = progress.borrow_and_update().oldest;
        let moves = async { progress.wait_for(|now| now.oldest != known).await.is_ok() };
        if !tokio::time::timeout(within, moves).await.unwrap_or(false) {
            return;
        }
    }
}

/// Runs `work`, unless the volume makes no progress for [`FLUSH_WITHIN`], or it takes longer than
/// [`QUIESCE_WITHIN`].
pub(super) async fn unless_stuck<T>(
    progress: watch::Receiver<Progress>,
    work: impl Future<Output = T>,
) -> Option<T> {
    tokio::select! {
        biased;
        done = work => Some(done),
        () = wait_until_stalled(progress, FLUSH_WITHIN) => None,
        () = tokio::time::sleep(QUIESCE_WITHIN) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_client_core::OpId;
    use ashlar_types::Time;

    fn oldest(id: u64) -> Progress {
        let oldest = Some((OpId(id), Time::ZERO));
        Progress { oldest, is_settled: true, ..Progress::default() }
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_volume_is_stuck_only_if_it_stands_still() {
        let (progress, shown) = watch::channel(oldest(0));
        let slow = async {
            for id in 1..=10 {
                tokio::time::sleep(Duration::from_secs(1)).await;
                progress.send_replace(oldest(id));
            }
        };
        assert_eq!(unless_stuck(shown.clone(), slow).await, Some(()));
        assert_eq!(unless_stuck(shown, std::future::pending::<()>()).await, None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_volume_is_given_up_before_the_command_that_waits_for_it_gives_up() {
        let (progress, shown) = watch::channel(oldest(0));
        let slow = async {
            for id in 1..=ANSWER_WITHIN.as_secs() {
                tokio::time::sleep(Duration::from_secs(1)).await;
                progress.send_replace(oldest(id));
            }
        };
        assert_eq!(unless_stuck(shown, slow).await, None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_volume_that_answers_one_request_after_another_does_not_stand_still() {
        let (progress, shown) = watch::channel(oldest(1));
        let within = Duration::from_secs(1);
        let mut still = std::pin::pin!(wait_until_stalled(shown, within));
        for id in 2..20 {
            let waited = tokio::time::timeout(within / 10, &mut still).await;
            assert!(waited.is_err(), "request {id} was answered a moment ago");
            progress.send_replace(oldest(id));
        }
        still.await;
    }

    #[tokio::test]
    async fn a_volume_is_settled_when_the_allocations_of_that_moment_have_ended() {
        let open = |first, last| Progress {
            allocations: Some((OpId(first), OpId(last))),
            is_settled: true,
            ..Progress::default()
        };
        let (progress, shown) = watch::channel(open(3, 5));
        let mut settled = std::pin::pin!(wait_settled(shown));
        for (first, last) in [(3, 5), (5, 9)] {
            progress.send_replace(open(first, last));
            let waited = tokio::time::timeout(Duration::from_millis(10), &mut settled).await;
            assert!(waited.is_err(), "allocation {first} is open");
        }
        progress.send_replace(open(6, 9));
        settled.await.unwrap();
    }
}
