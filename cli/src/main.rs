//! The `ashlar` binary. Its code is a library, because cargo starts on a library before the dependencies have been
//! optimised, and on a binary only afterwards.

fn main() -> std::process::ExitCode {
    ashlar::main()
}
