# The version of Rust is fixed, because a new clippy can reject code that passes today.
FROM rust:1.94-bookworm

RUN rustup component add clippy rustfmt rust-src
RUN cargo install --locked cargo-nextest@0.9.143
