//! Delays clients after startup until the first message from the control plane, or until a timeout
//! (`hears_first_seconds`).
//!
//! A primary that is the only in-sync replica needs no confirmation to serve. If its store was revoked by a salvage
//! while the process was down (docs/internals/decisions/0011), it can learn this only from the control plane, and until
//! then clients would read and write outdated data. Healthy volumes must be served even without a control plane
//! (design.md section 2), hence the timeout. Peers are not delayed, so terms open meanwhile.

use std::time::Duration;
use tokio::sync::watch;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StartupState {
    /// No message from the control plane yet.
    Waiting,
    Open,
    /// A store was revoked: no client is accepted any more.
    Shut,
}

/// Opens and closes the gate.
#[derive(Clone, Debug)]
pub(crate) struct StartupGateControl {
    state: watch::Sender<StartupState>,
    timeout: Duration,
}

/// The side on which connecting clients wait.
#[derive(Clone, Debug)]
pub(crate) struct StartupGate(watch::Receiver<StartupState>);

/// A gate that is closed at first if the node holds replicas, and open otherwise.
pub(crate) fn channel(
    holds_replicas: bool,
    timeout: Duration,
) -> (StartupGateControl, StartupGate) {
    let (state, startup_gate) =
        watch::channel(if holds_replicas { StartupState::Waiting } else { StartupState::Open });
    (StartupGateControl { state, timeout }, StartupGate(startup_gate))
}

impl StartupGateControl {
    /// Opens the gate, because the control plane has answered.
    pub(crate) fn open(&self) {
        self.state.send_if_modified(|state| {
            let waiting = *state == StartupState::Waiting;
            if waiting {
                *state = StartupState::Open;
            }
            waiting
        });
    }

    /// Whether clients still wait for the control plane's answer.
    pub(crate) fn is_waiting(&self) -> bool {
        *self.state.borrow() == StartupState::Waiting
    }

    /// Closes the gate for good, because a store was revoked.
    pub(crate) fn shut(&self) {
        self.state.send_replace(StartupState::Shut);
    }

    /// Opens the gate if the control plane has not answered in time.
    pub(crate) async fn open_after_timeout(self) {
        tokio::time::sleep(self.timeout).await;
        self.open();
    }
}

impl StartupGate {
    /// Waits until the gate is opened or shut for good; returns whether a client may connect.
    pub(crate) async fn admits_clients(&self) -> bool {
        let mut startup_gate = self.0.clone();
        let decided = startup_gate.wait_for(|state| *state != StartupState::Waiting).await;
        decided.is_ok_and(|state| *state == StartupState::Open)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NEVER: Duration = Duration::MAX;

    #[tokio::test]
    async fn clients_wait_for_the_first_word_but_not_for_ever() {
        let (control, startup_gate) = channel(true, Duration::from_millis(5));
        let mut waiting = std::pin::pin!(startup_gate.admits_clients());
        let early = tokio::time::timeout(Duration::ZERO, &mut waiting).await;
        assert!(early.is_err(), "the control plane has not answered yet");
        control.open_after_timeout().await;
        assert!(waiting.await);
        let (control, startup_gate) = channel(true, NEVER);
        control.open();
        assert!(startup_gate.admits_clients().await);
    }

    #[tokio::test]
    async fn nothing_opens_a_gate_that_was_shut() {
        let (control, startup_gate) = channel(true, Duration::ZERO);
        control.shut();
        control.open();
        control.clone().open_after_timeout().await;
        assert!(!startup_gate.admits_clients().await);
    }

    #[tokio::test]
    async fn a_node_without_replicas_keeps_nobody_waiting() {
        let (_control, startup_gate) = channel(false, NEVER);
        assert!(startup_gate.admits_clients().await);
    }
}
