//! Links the debug build to fixed addresses. Releases stay position-independent.
//!
//! The tests start the program thousands of times, and relocating its unoptimised code takes longer than most commands.
//! This script cannot see the options of `cargo rustc`, so a static debug build also needs `-C relocation-model=static`.

fn main() {
    println!("cargo:rerun-if-changed=build.rs");
    let has = |name: &str, value: &str| std::env::var(name).is_ok_and(|own| own == value);
    let is_static = std::env::var("CARGO_CFG_TARGET_FEATURE").is_ok_and(|all| all.contains("crt-static"));
    if has("PROFILE", "debug") && has("TARGET", "x86_64-unknown-linux-gnu") && !is_static {
        println!("cargo:rustc-link-arg=-no-pie");
    }
}
