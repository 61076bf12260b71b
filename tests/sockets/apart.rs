//! Runs a test in its own process, by starting this program again with only that test.
//!
//! For tests that measure or change process-wide state, and for tests that mount: a child that another thread forks
//! holds all open files of the process until its exec, and a mount with open files cannot be unmounted.

use crate::wait::{TEST_TIME_MAX, within};
use std::process::{Command, Stdio};
use std::sync::{Mutex, PoisonError};

const IS_APART: &str = "ASHLAR_TEST_IS_APART";

/// The full name of the test that runs on this thread.
pub(crate) fn test_name() -> String {
    std::thread::current().name().expect("the thread of a test").to_owned()
}

/// True in the test's own process. Otherwise runs the test in one, and returns false once it has passed.
pub(crate) fn in_own_process() -> bool {
    if std::env::var_os(IS_APART).is_some() {
        return true;
    }
    let said = tempfile::NamedTempFile::new().unwrap();
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["--exact", &test_name(), "--include-ignored", "--nocapture"]).env(IS_APART, "1");
    // Use a file: a pipe would stay open as long as any process that the test leaves behind.
    let file = || said.as_file().try_clone().unwrap();
    let mut child = command.stdin(Stdio::null()).stdout(file()).stderr(file()).spawn().unwrap();
    let ended = within(*TEST_TIME_MAX, || child.try_wait().unwrap());
    if ended.is_none() {
        child.kill().unwrap();
    }
    let said = String::from_utf8_lossy(&std::fs::read(said.path()).unwrap()).into_owned();
    assert!(ended.is_some_and(|status| status.success()) && has_passed(&said), "{ended:?}: {said}");
    let skips = said.lines().filter_map(|line| line.split_once("SKIP ")?.1.split_once(": "));
    skips.for_each(|(_, reason)| ashlar_test_size::skip(reason));
    false
}

/// The same for tests that mount, one at a time: a new mount namespace keeps the mounts of other tests alive, and loop
/// devices are shared by the whole host.
pub(crate) fn in_turn_to_mount() -> bool {
    static TURN: Mutex<()> = Mutex::new(());
    let _turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
    in_own_process()
}

/// Whether this program reports that it ran one test: it also succeeds if the name matches no test.
pub(crate) fn has_passed(said: &str) -> bool {
    said.contains("test result: ok. 1 passed")
}
