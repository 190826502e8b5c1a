//! The logs of containers.

use std::fs;
use std::path::Path;

use rswarm_runtime::{LogLine, LogNews, LogSource, read_log};

use crate::target::{Target, position};

/// The input is a log, and also the output of a container.
pub const TARGET: Target = Target {
    name: "container-log",
    input_bytes: 1_024,
    words: "oF oP oU eF eP eU # 0000000000000000001 18446744073709551615 1048576",
    seeds: || {
        let first = [format!("{:019} # 0\n", 1).into_bytes(), record(1, "oP", b"be"), record(2, "eF", b"a\nb")];
        let second = [format!("{:019} # 900\n", 3).into_bytes(), record(3, "oF", b"gin"), record(4, "eU", b"end")];
        vec![first.concat(), [first.concat(), vec![ROTATION], second.concat()].concat()]
    },
    check,
    ..Target::BASE
};

/// This byte stands between the older and the newer file.
const ROTATION: u8 = 0x1c;

fn record(at: usize, kind: &str, text: &[u8]) -> Vec<u8> {
    [format!("{at:019} {kind} {}\n", text.len()).as_bytes(), text, b"\n"].concat()
}

fn write(folder: &Path, older: &[u8], newer: &[u8]) {
    fs::write(folder.join("1"), older).and_then(|()| fs::write(folder.join("0"), newer)).expect("room for a log");
}

fn read(folder: &Path, tail: Option<u64>) -> Vec<LogLine> {
    let lines = |news| match news {
        LogNews::Lines(lines) => lines,
        other => panic!("the log cannot be read: {other:?}"),
    };
    let all = read_log(LogSource { tail, ..LogSource::default() }, folder.to_owned());
    all.into_iter().flat_map(lines).map(|(_, line)| line).collect()
}

fn check(input: &[u8]) -> bool {
    // A folder in memory is much faster, if there is one.
    let folder = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).expect("a temporary folder");
    let folder = folder.path();
    let mut files = input.rsplitn(2, |byte| *byte == ROTATION);
    let (newer, older) = (files.next().unwrap_or_default(), files.next().unwrap_or_default());
    write(folder, older, newer);
    let (all, last) = (read(folder, None), read(folder, Some(1)));
    for lines in [&all, &last] {
        let bytes: usize = lines.iter().filter(|line| !line.is_note).map(|line| line.text.len()).sum();
        assert!(bytes <= input.len(), "the lines have more text than the log");
    }

    // Text that looks like records stays text, and a rotation may split a line.
    let printed: Vec<&[u8]> = input.split(|byte| *byte == ROTATION).collect();
    let mut records = Vec::new();
    for (at, line) in printed.iter().enumerate() {
        let (start, end) = line.split_at(line.len() / 2);
        records.extend([record(at, "oP", start), record(at, "oF", end)]);
    }
    let (older, newer) = records.split_at(position(input, records.len()));
    write(folder, &older.concat(), &newer.concat());
    let texts = |tail| read(folder, tail).into_iter().map(|line| line.text).collect::<Vec<_>>();
    assert_eq!(texts(None), printed);
    assert_eq!(texts(Some(2)), printed[printed.len().saturating_sub(2)..]);
    !all.is_empty()
}
