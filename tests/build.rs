//! Lets tests override `getrandom` even where it is looked up at run time: `sockets/zone/simulated/libc_overrides.rs`.

#![allow(clippy::print_stdout, reason = "build scripts instruct cargo on stdout")]

fn main() {
    println!("cargo::rustc-link-arg-tests=-Wl,--export-dynamic-symbol=getrandom");
    println!("cargo::rerun-if-changed=build.rs");
}
