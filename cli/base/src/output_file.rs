//! Parsers for options that name an output file. They accept a file that exists only if it is empty or output of the
//! same kind, so that a slip costs no disk image or hand-written file. They run before the work does.

use std::fs::File;
use std::io::Read;
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};

use clap::builder::{PathBufValueParser, TypedValueParser};

/// A report of `ashlar chaos`, as HTML or JSON.
pub fn report() -> impl TypedValueParser<Value = PathBuf> {
    parser(
        "a report",
        &[
            "<!DOCTYPE html>\n<html lang=\"en\">\n<head><meta",
            "{\n  \"scenario\":",
            "{\n  \"seed\":",
            "{\n  \"rounds\":",
            "{\n  \"preview\":",
        ],
    )
}

/// A plot of `ashlar sim`.
pub fn plot() -> impl TypedValueParser<Value = PathBuf> {
    parser("a plot", &["<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox="])
}

/// A file of `ashlar dev compose`.
pub fn compose() -> impl TypedValueParser<Value = PathBuf> {
    parser("from `ashlar dev compose`", &["# Written by `ashlar dev compose"])
}

fn parser(
    kind: &'static str,
    beginnings: &'static [&str],
) -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().try_map(move |path| match may_replace(&path, beginnings) {
        true => Ok(path),
        false => Err(format!("it exists and is not {kind}; delete it or choose another file")),
    })
}

fn may_replace(path: &Path, beginnings: &[&str]) -> bool {
    // Writing reports any other problem.
    let Ok(found) = path.metadata() else { return true };
    if !found.is_file() || found.len() == 0 {
        return !found.file_type().is_block_device();
    }
    let mut head = Vec::new();
    File::open(path).and_then(|file| file.take(128).read_to_end(&mut head)).is_ok()
        && beginnings.iter().any(|beginning| head.starts_with(beginning.as_bytes()))
}
