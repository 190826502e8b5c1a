//! Common mistakes of users, each with the expected error message and exit code.
#![expect(clippy::unwrap_used, reason = "tests")]

use rswarm_lab::cluster::{must, start};
use rswarm_lab::{Host, Lab, image, without_waits};

const MISTAKES: &str = include_str!("mistakes.txt");
/// Matches any text within a line.
const ANYTHING: char = '…';

/// Returns whether a line matches the expected one.
fn is_like(line: &str, expected: &str) -> bool {
    let mut parts = expected.split(ANYTHING);
    let Some(mut rest) = parts.next().and_then(|first| line.strip_prefix(first)) else { return false };
    let mut is_open = false;
    for part in parts {
        let Some(at) = rest.find(part) else { return false };
        (rest, is_open) = (&rest[at + part.len()..], part.is_empty());
    }
    rest.is_empty() || is_open
}

/// Runs a command in a folder. Returns its standard error and exit code.
fn told(host: &Host, folder: &str, line: &str) -> String {
    let output = host.exec(&["sh", "-c", &format!("cd {folder} && {line}")]).unwrap();
    format!("{}[{}]", without_waits(&output.stderr), output.status.code().unwrap_or(-1))
}

#[test]
fn every_mistake_is_answered_with_what_is_wrong_and_what_to_do() {
    let lab = Lab::builder().hosts(["m1", "w1"]).build().unwrap();
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path().to_str().unwrap();
    for name in ["m1", "w1"] {
        start(lab.host(name)).unwrap();
    }
    let images = image("busybox").unwrap().parent().unwrap().display().to_string();
    let (mut token, mut count, mut wrong) = (String::new(), 0, String::new());
    for entry in MISTAKES.split("\n\n") {
        let mut lines = entry.lines().filter(|line| !line.starts_with('#')).peekable();
        while let Some(line) = lines.next() {
            let (host, rest) = line.split_at(2);
            let host = lab.host(host);
            if rest.contains("TOKEN") && token.is_empty() {
                token = must(lab.host("m1"), "join-token --quiet worker").trim().to_owned();
            }
            let (is_mistake, typed) =
                (rest.starts_with('$'), rest[2..].replace("TOKEN", &token).replace("IMAGES", &images));
            let answer = told(host, folder, &typed);
            if !is_mistake {
                assert!(answer.ends_with("[0]"), "{typed}: {answer}");
                continue;
            }
            count += 1;
            let expected: Vec<&str> = lines.by_ref().collect();
            let is_right = answer.lines().count() == expected.len()
                && answer.lines().zip(&expected).all(|(line, expected)| is_like(line, expected));
            if !is_right {
                wrong.push_str(&format!("{line}\n{answer}\n\n"));
            }
        }
    }
    assert!(count >= 60, "{count}");
    assert!(wrong.is_empty(), "these are answered in other words:\n\n{wrong}");
}
