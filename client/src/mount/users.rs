//! Finds out what keeps a mounted folder from being unmounted.

use super::filesystem;
use crate::peer::name_of_process;
use std::io;
use std::path::{Path, PathBuf};

/// Maximum number of users listed.
const USERS_MAX: usize = 10;

/// Describes the users of a folder or a file: mounts in it, and processes with a file, a working folder or a program
/// there. Best effort: processes that this one may not inspect are skipped, and beyond a limit "others" stands for the
/// rest.
#[must_use]
pub fn users_of(dir: &Path) -> Vec<String> {
    let mounts = filesystem::mounted_below(dir).into_iter();
    let mounts = mounts.map(|place| format!("a mount on {}", place.display()));
    let own = (std::process::id(), std::os::unix::process::parent_id());
    let processes = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    let processes = processes.filter_map(|entry| {
        let pid: u32 = entry.file_name().to_str()?.parse().ok()?;
        let process = entry.path();
        let is_user = !is_own(&process, pid, own) && uses(&process, dir);
        is_user.then(|| name_of_process(pid))
    });
    let mut users: Vec<_> = mounts.chain(processes).take(USERS_MAX + 1).collect();
    if users.len() > USERS_MAX {
        users.truncate(USERS_MAX);
        users.push("others".to_owned());
    }
    users
}

/// Whether it is this process, or its parent if that runs the same program: a command that unmounts in a child has
/// the working folder of the shell that is the real user.
fn is_own(process: &Path, pid: u32, (own, parent): (u32, u32)) -> bool {
    let program = |process: &Path| std::fs::read_link(process.join("exe")).ok();
    pid == own || (pid == parent && program(process) == program(Path::new("/proc/self")))
}

fn uses(process: &Path, dir: &Path) -> bool {
    let is_inside =
        |link: PathBuf| std::fs::read_link(link).is_ok_and(|path| path.starts_with(dir));
    let files = std::fs::read_dir(process.join("fd")).into_iter().flatten().flatten();
    ["cwd", "root", "exe"].iter().any(|name| is_inside(process.join(name)))
        || files.map(|file| file.path()).any(is_inside)
        || maps(process, dir).unwrap_or(false)
}

/// Whether the process has a file in `dir` in its memory, a library for example (proc_pid_maps(5)).
fn maps(process: &Path, dir: &Path) -> io::Result<bool> {
    let table = std::fs::read(process.join("maps"))?;
    let table = String::from_utf8_lossy(&table);
    let mut paths = table.lines().filter_map(|line| line.get(line.find('/')?..));
    Ok(paths.any(|path| Path::new(path).starts_with(dir)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::{Command, Stdio};

    #[test]
    fn a_process_is_named_by_its_working_folder_and_by_its_open_files() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path().canonicalize().unwrap();
        assert_eq!(users_of(&dir), Vec::<String>::new());
        let file = dir.join("file");
        std::fs::write(&file, b"x").unwrap();
        let mut wait = Command::new("cat");
        wait.stdin(Stdio::piped()).stdout(Stdio::null());
        let mut inside = wait.current_dir(&dir).spawn().unwrap();
        let opened = std::fs::File::open(&file).unwrap();
        let mut reader = wait.current_dir("/").stderr(opened).spawn().unwrap();
        let users = users_of(&dir);
        for child in [&mut inside, &mut reader] {
            let name = format!("(process {})", child.id());
            assert!(users.iter().any(|user| user.ends_with(&name)), "{users:?}");
            child.kill().unwrap();
            child.wait().unwrap();
        }
    }
}
