//! One end of a transfer, for the copier's tests and for `examples/measure.rs`.

fn main() -> std::process::ExitCode {
    rswarm_copier::main()
}
