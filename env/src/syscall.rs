//! Retries system calls that a signal interrupts (EINTR).
//!
//! The standard library retries most of its own. Direct calls must be retried by the caller, even without signal
//! handlers: some fail with EINTR when the process is stopped and continued.

use std::io::{self, ErrorKind};

/// Retries a call while it fails with EINTR.
///
/// # Errors
/// Any other error of the call.
pub fn retry_on_eintr<T>(mut call: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    loop {
        match call() {
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            outcome => return outcome,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_interrupted_call_is_repeated_and_any_other_error_is_the_outcome() {
        let after_signals = |last: Result<u32, i32>| {
            let mut left = vec![last, Err(libc::EINTR), Err(libc::EINTR)];
            let outcome =
                retry_on_eintr(|| left.pop().unwrap().map_err(io::Error::from_raw_os_error));
            (outcome.map_err(|error| error.raw_os_error()), left.len())
        };
        assert_eq!(after_signals(Ok(7)), (Ok(7), 0));
        assert_eq!(after_signals(Err(libc::ENOSPC)), (Err(Some(libc::ENOSPC)), 0));
    }
}
