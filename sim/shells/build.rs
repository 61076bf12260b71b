//! Lets the test override `getrandom` even where it is looked up by name at run time: see `tests/shells/kernel.rs`.

#![allow(clippy::print_stdout, reason = "the way to tell cargo")]

fn main() {
    println!("cargo::rustc-link-arg-tests=-Wl,--export-dynamic-symbol=getrandom");
    println!("cargo::rerun-if-changed=build.rs");
}
