//! The proxy on the loopback interface, with real clients and servers.
#![expect(clippy::unwrap_used, reason = "tests")]

mod backend;
mod bench;
mod client;

mod canaries;
mod middlewares;
mod protocols;
mod refusals;
mod sleep;
mod standards;
mod tasks;

/// Asserts that a text has all these lines.
#[track_caller]
fn has_lines(text: &str, lines: &[&str]) {
    for line in lines {
        assert!(text.lines().any(|one| one == *line), "no line {line:?} in:\n{text}");
    }
}
