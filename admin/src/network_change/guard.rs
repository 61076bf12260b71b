//! Runs the operator's commands so that the change is undone unless it is confirmed, whatever becomes of this process.
//!
//! A shell waits on a pipe, and undoes the change when that closes. The commands write to a file: the terminal may be
//! behind the network that they break.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::process::{ExitStatus, Stdio};
use tokio::io::AsyncWriteExt;
use tokio::process::{Child, ChildStdin, Command};

/// It begins once the guard is ready.
const APPLY: &str = r#"read -r _ && exec sh -c "$1" </dev/null"#;
/// The first line says that the change has ended, and the second that it stays.
const GUARD: &str = r#"trap '' HUP INT TERM
read -r _ || kill -9 "-$2" 2>/dev/null
read -r _ && exit
trap - HUP INT TERM
exec sh -c "$1" </dev/null"#;
const OUTPUT_BYTES_MAX: usize = 400;

/// Dropping it undoes the change.
pub(super) struct GuardedChange {
    apply: Child,
    guard: Child,
    to_guard: Option<ChildStdin>,
    output: File,
    status: Option<ExitStatus>,
}

async fn send_line(to: &mut Option<ChildStdin>) -> io::Result<()> {
    to.as_mut().ok_or(io::ErrorKind::BrokenPipe)?.write_all(b"\n").await
}

/// Whether the shell can parse a command, and finds the program that it begins with.
pub(super) async fn is_valid(command: &str) -> bool {
    let is_plain = |word: &&str| {
        word.chars().all(|letter| letter.is_alphanumeric() || "/._-".contains(letter))
    };
    let program = command.split_whitespace().next().filter(is_plain).unwrap_or("true");
    let check = r#"sh -n -c "$1" && case "$2" in */*) test -x "$2";; *) command -v "$2";; esac"#;
    let parsed = Command::new("sh").args(["-c", check, "sh", command, program]).output().await;
    !command.trim().is_empty() && parsed.is_ok_and(|it| it.status.success())
}

impl GuardedChange {
    pub(super) async fn begin(apply: &str, undo: &str) -> io::Result<Self> {
        let output = tempfile::tempfile()?;
        let shell = |script, arguments: &[&str]| {
            let mut shell = Command::new("sh");
            shell.args(["-c", script, "sh"]).args(arguments).process_group(0);
            shell
                .stdin(Stdio::piped())
                .stdout(output.try_clone()?)
                .stderr(output.try_clone()?)
                .spawn()
        };
        let mut apply = shell(APPLY, &[apply])?;
        let group = apply.id().ok_or(io::ErrorKind::NotFound)?.to_string();
        let mut guard = shell(GUARD, &[undo, &group])?;
        send_line(&mut apply.stdin).await?;
        Ok(Self { apply, to_guard: guard.stdin.take(), guard, output, status: None })
    }

    /// How the command has ended, if it has.
    pub(super) async fn applied(&mut self) -> io::Result<Option<ExitStatus>> {
        if self.status.is_none()
            && let Some(status) = self.apply.try_wait()?
        {
            self.status = Some(status);
            send_line(&mut self.to_guard).await?;
        }
        Ok(self.status)
    }

    /// Only once it is applied.
    pub(super) async fn keep(&mut self) -> io::Result<()> {
        send_line(&mut self.to_guard).await
    }

    pub(super) async fn undo(&mut self) -> io::Result<ExitStatus> {
        self.to_guard = None;
        self.guard.wait().await
    }

    /// The end of what the commands have printed.
    pub(super) fn output(&self) -> String {
        let (mut end, length) =
            (vec![0; OUTPUT_BYTES_MAX], self.output.metadata().map_or(0, |it| it.len()));
        let read = self.output.read_at(&mut end, length.saturating_sub(OUTPUT_BYTES_MAX as u64));
        end.truncate(read.unwrap_or(0));
        String::from_utf8_lossy(&end).trim().replace('\n', "; ")
    }
}
