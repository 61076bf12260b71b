//! `ashlar man` writes a page for every visible command.
//!
//! Because this package has an integration test, cargo builds the binary together with all tests, and not later while
//! the tests of real processes wait for it.

use std::fs;
use std::process::Command;

#[test]
fn man_pages_are_written_for_every_command() {
    let folder = tempfile::tempdir().unwrap();
    let place = folder.path().join("man1");
    let mut man = Command::new(env!("CARGO_BIN_EXE_ashlar"));
    let output = man.arg("man").arg(&place).env("ASHLAR_CONFIG", "").output().unwrap();
    assert!(output.status.success(), "{output:?}");
    for page in ["ashlar.1", "ashlar-volume-create.1", "ashlar-controlplane-add.1"] {
        let text = fs::read_to_string(place.join(page)).unwrap();
        assert!(text.contains(".SH NAME"), "{page}: {text}");
    }
    assert!(!place.join("ashlar-reference.1").exists(), "it is hidden");
    let top = fs::read_to_string(place.join("ashlar.1")).unwrap();
    assert!(top.contains("timed out; a change may have happened"), "exit codes are missing: {top}");
}
