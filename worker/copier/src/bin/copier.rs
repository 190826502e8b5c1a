//! One end of a transfer, for the copier's tests.

fn main() -> std::process::ExitCode {
    rswarm_copier::main()
}
