//! Docker's API on a real daemon: every request gets an answer in time, and every error has a message.
#![expect(clippy::unwrap_used, reason = "tests")]

mod clients;
mod endpoints;
mod tools;
mod versions;

use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::{Duration, Instant};

use endpoints::ENDPOINTS;
use rswarm_lab::cluster::{BUSYBOX, Cluster, must};

const REQUESTS: usize = 3_000;
const AT_ONCE: usize = 8;
/// Maximum time until an answer starts. An update of a new service can take this long if its tasks cannot start.
const ANSWER_MAX: Duration = Duration::from_secs(30);
/// How long to read from an endless answer.
const LISTEN: Duration = Duration::from_millis(20);

const NAMES: [&str; 14] = [
    "web",
    "box",
    "back",
    "pw",
    "self",
    "bridge",
    "busybox:1.35",
    "..",
    "%00",
    "a%2Fb",
    "%20",
    "0",
    "x",
    "%F0%9F%90%B3",
];

const VALUES: [&str; 34] = [
    "null",
    "true",
    "false",
    "0",
    "1",
    "-1",
    "2.5",
    "9223372036854775807",
    "-9223372036854775808",
    "1e300",
    r#""""#,
    r#""web""#,
    r#""new""#,
    r#""busybox:1.35""#,
    r#""10.9.0.0/24""#,
    r#""/etc""#,
    r#""\u0000""#,
    r#""🐳""#,
    "[]",
    r#"["a","b=c"]"#,
    "[null]",
    r#"["kept:/kept","x:y:z"]"#,
    "{}",
    r#"{"a":"b"}"#,
    r#"{"name":{"web":true}}"#,
    r#"{"label":["a=b"],"id":["x"]}"#,
    r#"{"Replicated":{"Replicas":2}}"#,
    r#"{"Global":{}}"#,
    r#"{"80/tcp":[{"HostPort":"70000"}]}"#,
    r#"{"Name":"always"}"#,
    r#"{"Test":["CMD","true"],"Interval":5}"#,
    r#"[{"Target":"back"}]"#,
    r#"[{"Type":"volume","Source":"kept","Target":"/kept"}]"#,
    r#""aGVsbG8=""#,
];

/// Random numbers (SplitMix64).
struct Dice(u64);

impl Dice {
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    fn pick<'a, T>(&mut self, from: &'a [T]) -> &'a T {
        &from[usize::try_from(self.next() % from.len() as u64).unwrap()]
    }

    /// Replaces the placeholders in a template.
    fn fill(&mut self, template: &str, is_path: bool) -> String {
        let mut out = String::new();
        for letter in template.chars() {
            match letter {
                '$' => out.push_str(self.pick::<&str>(&NAMES)),
                '@' if is_path => {
                    let value = self.pick(&VALUES[..]).trim_matches('"');
                    out.extend(value.bytes().map(|byte| format!("%{byte:02X}")));
                }
                '@' => out.push_str(self.pick::<&str>(&VALUES)),
                letter => out.push(letter),
            }
        }
        out
    }
}

/// Sends a request. Returns the status code and the part of the body that arrives immediately.
fn ask(socket: &Path, method: &str, path: &str, body: &str) -> std::io::Result<(u16, String)> {
    let mut stream = UnixStream::connect(socket)?;
    stream.set_read_timeout(Some(ANSWER_MAX))?;
    let length = body.len();
    let head =
        format!("{method} {path} HTTP/1.1\r\nHost: docker\r\nConnection: close\r\nContent-Type: application/json\r\n");
    stream.write_all(format!("{head}Content-Length: {length}\r\n\r\n{body}").as_bytes())?;
    let (mut answer, mut buffer) = (Vec::new(), [0; 16 * 1_024]);
    let began = Instant::now();
    loop {
        match stream.read(&mut buffer) {
            Ok(0) => break,
            Ok(length) => answer.extend_from_slice(&buffer[..length]),
            Err(_) if !answer.is_empty() => break,
            Err(error) => return Err(error),
        }
        if began.elapsed() > ANSWER_MAX {
            break;
        }
        stream.set_read_timeout(Some(LISTEN))?;
    }
    let text = String::from_utf8_lossy(&answer).into_owned();
    let code = text.split(' ').nth(1).and_then(|code| code.parse().ok());
    let body = text.split_once("\r\n\r\n").map(|(_, body)| body.to_owned()).unwrap_or_default();
    code.map(|code| (code, body)).ok_or_else(|| std::io::Error::other(format!("no answer: {text}")))
}

#[test]
fn every_api_request_gets_a_response_and_errors_are_explained() {
    let cluster = Cluster::new(1, 0);
    let host = cluster.manager();
    let socket = host.socket().with_file_name("docker.sock");
    must(host, "network create -d overlay --attachable back");
    cluster.create(&format!("--name web --network back {BUSYBOX} sleep 1000"));
    must(host, &format!("run -d --name box {BUSYBOX} sleep 1000"));
    clients::find_what_they_need(&socket);
    let pid = host.daemon_pid().unwrap();
    let seed = std::env::var("RSWARM_SEED").ok().and_then(|seed| seed.parse().ok()).unwrap_or(16);
    println!("seed {seed}");
    let wrong = std::sync::Mutex::new(Vec::new());
    std::thread::scope(|scope| {
        for thread in 0..AT_ONCE as u64 {
            let (socket, wrong) = (&socket, &wrong);
            scope.spawn(move || {
                let mut dice = Dice(seed ^ (thread << 32));
                for _ in 0..REQUESTS / AT_ONCE {
                    let (method, path, body) = dice.pick(ENDPOINTS);
                    let (path, body) = (dice.fill(path, true), dice.fill(body, false));
                    let fault = match ask(socket, method, &path, &body) {
                        Err(error) => Some(error.to_string()),
                        // Every error must contain a message.
                        Ok((400.., answer)) if *method != "HEAD" && !has_message(&answer) => Some(answer),
                        Ok((500, answer)) if answer.contains("panic") || answer.contains("answered only") => {
                            Some(answer)
                        }
                        Ok(_) => None,
                    };
                    wrong.lock().unwrap().extend(fault.map(|fault| format!("{method} {path} {body}\n    {fault}")));
                }
            });
        }
    });
    let wrong = wrong.into_inner().unwrap();
    assert!(wrong.is_empty(), "{} of {REQUESTS}:\n{}", wrong.len(), wrong.join("\n"));
    assert_eq!(host.daemon_pid().unwrap(), pid, "the daemon is the same");
    assert_eq!(ask(&socket, "GET", "/_ping", "").unwrap().0, 200);
}

/// Runs tests with Docker's SDK for Python, from the Debian package `python3-docker`.
#[test]
fn clients_that_vanish_from_a_quiet_container_leave_no_descriptors() {
    let cluster = Cluster::new(1, 0);
    let host = cluster.manager();
    must(host, &format!("run -d --name box {BUSYBOX} sleep 1000"));
    let descriptors = || std::fs::read_dir(format!("/proc/{}/fd", host.daemon_pid().unwrap())).unwrap().count();
    let attach = || {
        let mut client = UnixStream::connect(host.socket().with_file_name("docker.sock")).unwrap();
        client.set_read_timeout(Some(ANSWER_MAX)).unwrap();
        client.write_all(b"POST /containers/box/attach?stream=1&stdout=1 HTTP/1.1\r\nHost: a\r\n\r\n").unwrap();
        assert!(client.read(&mut [0; 4_096]).unwrap() > 0);
        client.shutdown(std::net::Shutdown::Write).unwrap();
        client
    };
    let (mut staying, before) = (attach(), descriptors());
    let leaving: Vec<UnixStream> = (0..20).map(|_| attach()).collect();
    let refusal = rswarm_lab::cluster::rswarm(host, "attach box").stderr;
    assert!(refusal.contains("too many clients"), "{refusal}");
    drop(leaving);
    cluster.until("the descriptors are closed", || descriptors() < before + 7);
    must(host, "exec box sh -c 'echo late > /proc/1/fd/1'");
    let mut frame = [0; 13];
    staying.read_exact(&mut frame).unwrap();
    assert!(frame.ends_with(b"late\n"));
}

#[test]
fn dockers_python_sdk_works() {
    let cluster = Cluster::new(1, 0);
    let host = cluster.manager();
    let cases = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/docker/cases.py");
    let output = host
        .exec_within(&["env", "DOCKER_HOST=unix:///run/rswarm/docker.sock", "/usr/bin/python3", cases], ANSWER_MAX * 5)
        .unwrap();
    println!("{}", output.stdout);
    assert!(output.is_success(), "{}", output.stderr);
}

fn has_message(answer: &str) -> bool {
    let text = answer.split_once(r#"{"message":""#).map(|(_, text)| text);
    text.is_some_and(|text| text.len() > 4 && !text.starts_with('"'))
}
