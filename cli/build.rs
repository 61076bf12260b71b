//! Gives the binary the commit that it is built from. Without a git checkout, `ASHLAR_COMMIT` names it.

use std::process::Command;

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

fn checked_out() -> Option<String> {
    // Unpacked sources may lie inside some other repository.
    git(&["ls-files", "--error-unmatch", "build.rs"])?;
    let files = ["HEAD", "logs/HEAD"].map(|name| git(&["rev-parse", "--git-path", name]));
    for file in files.iter().flatten().filter(|file| std::path::Path::new(file).exists()) {
        println!("cargo::rerun-if-changed={file}");
    }
    git(&["rev-parse", "--short=8", "HEAD"])
}

fn main() {
    println!("cargo::rerun-if-env-changed=ASHLAR_COMMIT");
    let commit = std::env::var("ASHLAR_COMMIT").ok().or_else(checked_out).unwrap_or_default();
    println!("cargo::rustc-env=ASHLAR_BUILT_FROM={commit}");
}
