use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::os::unix::net::UnixListener;
use std::sync::Arc;

use rustls::ServerConfig;
use rustls::pki_types::PrivateKeyDer;
use tokio::io::{AsyncBufReadExt as _, AsyncRead};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

use super::*;
use crate::logs::{Follow, stream};

fn plan(driver: &str, options: &[(&str, &str)]) -> LogForward {
    LogForward {
        driver: driver.into(),
        options: options.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect(),
        id: "0123456789abcdef".into(),
        name: "web.1.x".into(),
        image: "nginx:1".into(),
        tag: "front".into(),
        created_ms: 1_767_225_600_500,
        attributes: BTreeMap::from([("com.example/tier".to_owned(), "a".to_owned())]),
        ..LogForward::default()
    }
}

fn line(text: &str, is_stderr: bool) -> LogLine {
    LogLine {
        is_stderr,
        at_ns: 1_767_225_600_123_456_789,
        text: text.as_bytes().to_vec(),
        is_unended: false,
        is_note: false,
    }
}

fn text(frame: &Frame) -> String {
    String::from_utf8_lossy(&frame.bytes).into_owned()
}

#[test]
fn syslog_headers_match_dockers() {
    let (host, pid) = (hostname(), std::process::id());
    for (options, is_stderr, begins, ends) in [
        (vec![], false, "<30>".to_owned(), format!(" front[{pid}]: hello\n")),
        (vec![("syslog-facility", "local0")], true, "<131>".into(), " hello\n".into()),
        (vec![("syslog-address", "udp://logs")], false, "<30>".into(), format!(":00 front[{pid}]: hello\n")),
        (
            vec![("syslog-address", "udp://logs"), ("syslog-format", "rfc3164")],
            false,
            "<30>".into(),
            format!(" {host} front[{pid}]: hello\n"),
        ),
        (
            vec![("syslog-address", "tcp://logs"), ("syslog-format", "rfc5424micro")],
            false,
            "<30>1 20".into(),
            format!(" {host} front {pid} front - hello\n"),
        ),
    ] {
        let said = text(&syslog::frame(&plan("syslog", &options), &line("hello", is_stderr)).unwrap());
        assert!(said.starts_with(&begins) && said.ends_with(&ends), "{options:?}: {said}");
    }
    let counted = plan("syslog", &[("syslog-address", "tcp+tls://logs"), ("syslog-format", "rfc5424")]);
    let said = text(&syslog::frame(&counted, &line("hello", false)).unwrap());
    let (length, rest) = said.split_once(' ').unwrap();
    assert_eq!(length.parse::<usize>().unwrap(), rest.len());
    assert!(syslog::frame(&counted, &line("", false)).is_none(), "nothing was said");
}

#[test]
fn gelf_is_json_and_long_messages_are_chunked() {
    let open = plan("gelf", &[("gelf-address", "udp://logs:12201"), ("gelf-compression-type", "none")]);
    let frames = gelf::frames(&open, &line("hello", true)).unwrap();
    let message: serde_json::Value = serde_json::from_slice(&frames[0].bytes).unwrap();
    assert_eq!((message["short_message"].as_str(), message["level"].as_u64()), (Some("hello"), Some(3)));
    assert_eq!((message["_tag"].as_str(), message["_com.example/tier"].as_str()), (Some("front"), Some("a")));
    assert_eq!(message["timestamp"].as_f64(), Some(1_767_225_600.123));
    assert_eq!(message["_created"].as_str(), Some("2026-01-01T00:00:00.5Z"));
    let long = gelf::frames(&open, &line(&"x".repeat(4_000), false)).unwrap();
    assert!(long.len() == 4 && long.iter().all(|frame| frame.bytes.starts_with(&[0x1e, 0x0f])));
    assert_eq!(long[3].bytes[10..12], [3, 4], "its number, and how many there are");
    let again = gelf::frames(&open, &line(&"x".repeat(4_000), false)).unwrap();
    assert_ne!(again[0].bytes[2..10], long[0].bytes[2..10], "another one of the same moment");
    let whole: Vec<u8> = long.iter().flat_map(|frame| frame.bytes[12..].to_vec()).collect();
    assert!(serde_json::from_slice::<serde_json::Value>(&whole).is_ok());
    let packed = gelf::frames(&plan("gelf", &[("gelf-address", "udp://logs:1")]), &line("hello", false)).unwrap();
    assert!(packed[0].bytes.starts_with(&[0x1f, 0x8b]));
    for level in ["-1", "0", "1", "9"] {
        let options =
            [("gelf-address", "udp://logs:1"), ("gelf-compression-type", "zlib"), ("gelf-compression-level", level)];
        let packed = gelf::frames(&plan("gelf", &options), &line("hello", false)).unwrap();
        assert!(packed[0].bytes.starts_with(&[0x78, 0x9c]), "servers know zlib by it, at level {level} too");
        let mut message = String::new();
        flate2::read::ZlibDecoder::new(&packed[0].bytes[..]).read_to_string(&mut message).unwrap();
        assert!(message.contains("\"short_message\":\"hello\""), "{message}");
    }
    let tcp = gelf::frames(&plan("gelf", &[("gelf-address", "tcp://logs:1")]), &line("hello", false)).unwrap();
    assert_eq!(tcp[0].bytes.last(), Some(&0));
    assert!(gelf::frames(&open, &line(" \t", false)).unwrap().is_empty(), "a message has words");
}

#[test]
fn fluentd_and_the_journal_get_their_own_formats() {
    let said = fluentd::frame(&plan("fluentd", &[]), &line("hello", false)).unwrap().bytes;
    let expected = [&[0x94, 0xa5][..], b"front", &[0xce], &1_767_225_600_u32.to_be_bytes(), &[0x85]].concat();
    assert!(said.starts_with(&expected) && said.ends_with(&[0x80]), "{said:x?}");
    let has = |said: &[u8], key: &str, value: &[u8]| {
        let length = |text: &[u8]| 0xa0 | u8::try_from(text.len()).unwrap();
        let pair = [&[length(key.as_bytes())], key.as_bytes(), &[length(value)], value].concat();
        said.windows(pair.len()).any(|part| part == pair)
    };
    assert!(has(&said, "log", b"hello") && has(&said, "container_name", b"/web.1.x"), "{said:x?}");
    let latin = LogLine { text: b"caf\xe9".to_vec(), ..line("", false) };
    assert!(has(&fluentd::frame(&plan("fluentd", &[]), &latin).unwrap().bytes, "log", b"caf\xe9"), "as it was printed");
    let acknowledged = plan("fluentd", &[("fluentd-request-ack", "true")]);
    let confirmed = [(); 2].map(|()| fluentd::frame(&acknowledged, &line("hello", false)).unwrap().answer.unwrap());
    assert!(confirmed[0].starts_with(b"\x81\xa3ack") && confirmed[0] != confirmed[1], "{confirmed:x?}");
    let said = journald::frame(&plan("journald", &[]), &line("two\nlines", true)).bytes;
    let field = |name: &str, value: &str| {
        [name.as_bytes(), b"\n", &(value.len() as u64).to_le_bytes(), value.as_bytes(), b"\n"].concat()
    };
    assert!(said.ends_with(&field("MESSAGE", "two\nlines")));
    assert!(said.starts_with(&field("COM_EXAMPLE_TIER", "a")));
}

#[tokio::test(flavor = "multi_thread")]
async fn lines_wait_for_an_unreachable_server_and_are_sent_once() {
    let dir = tempfile::tempdir().unwrap();
    let logs = dir.path().to_owned();
    let append = |times: std::ops::Range<u64>| {
        let mut file = fs::File::options().append(true).create(true).open(dir.path().join("0")).unwrap();
        times.for_each(|at| write!(file, "{at:019} oF 6\nline-{at}\n").unwrap());
    };
    append(1..4);
    // The server is not running yet.
    let place = tempfile::tempdir().unwrap();
    let socket = place.path().join("server");
    let target = format!("unix://{}", socket.display());
    let plan = plan("syslog", &[("syslog-address", &target)]);
    let forward_all = || {
        let (plan, logs) = (plan.clone(), logs.clone());
        let open = {
            let logs = logs.clone();
            move |source: LogSource| stream(vec![(source, logs)], Follow::InBatches, |_| true)
        };
        async move { forward(&plan, logs, open, || true, &CancellationToken::new()).await }
    };
    let hear = move || {
        let _ = fs::remove_file(&socket);
        let listener = UnixListener::bind(&socket).unwrap();
        let (connection, _) = listener.accept().unwrap();
        BufReader::new(connection).lines().map(|line| line.unwrap().rsplit(' ').next().unwrap().to_owned()).collect()
    };
    let sending = tokio::task::spawn(forward_all());
    let heard: Vec<String> = tokio::task::spawn_blocking(hear.clone()).await.unwrap();
    sending.await.unwrap();
    assert_eq!(heard, ["line-1", "line-2", "line-3"]);
    append(4..5);
    let hearing = tokio::task::spawn_blocking(hear);
    forward_all().await;
    assert_eq!(hearing.await.unwrap(), ["line-4"], "what was sent is not sent again");
}

#[tokio::test]
async fn refused_datagrams_do_not_count_as_sent() {
    let server = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    server.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
    let address = server.local_addr().unwrap();
    let target = format!("udp://{address}");
    let plan = plan("gelf", &[("gelf-address", &target), ("gelf-compression-type", "none")]);
    let mut way = Server::new(&plan, Sent::default());
    let gone = &|| false;
    way.push([line("one", false)]);
    assert!(way.deliver(gone).await);
    drop(server);
    way.push([line("two", false)]);
    assert!(!way.deliver(gone).await, "nobody listens there");
    // The server restarts on the same port, and receives the missing lines.
    let server = std::net::UdpSocket::bind(address).unwrap();
    server.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
    assert!(way.deliver(&|| true).await);
    let mut message = [0; 4_096];
    let length = server.recv(&mut message).unwrap();
    assert!(String::from_utf8_lossy(&message[..length]).contains("\"short_message\":\"two\""));
}

/// Number of lines that the server reads from each of the first connections before it closes them. The last connection
/// stays open.
const HEARD: [usize; 4] = [7, 0, 40, 1];
const LINES: usize = 2_000;

/// Returns the last word of each line that a server receives while it repeatedly closes its connections with unread
/// lines.
async fn hear(listener: TcpListener, tls: Option<TlsAcceptor>) -> Vec<String> {
    let mut heard = Vec::new();
    for most in HEARD.into_iter().chain([usize::MAX]) {
        let (tcp, _) = listener.accept().await.unwrap();
        let stream: Box<dyn AsyncRead + Send + Unpin> = match &tls {
            Some(tls) => Box::new(tls.accept(tcp).await.unwrap()),
            None => Box::new(tcp),
        };
        let mut lines = tokio::io::BufReader::new(stream).lines();
        for _ in 0..most {
            let Ok(Some(line)) = lines.next_line().await else { break };
            heard.push(line.rsplit(' ').next().unwrap().to_owned());
        }
        // A server that hangs before it goes has had its unread lines for a while.
        if most == HEARD[0] {
            sleep(Duration::from_millis(300)).await;
        }
    }
    heard
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_goes_away_again_and_again_gets_every_line() {
    let own = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let key = PrivateKeyDer::Pkcs8(own.signing_key.serialize_der().into());
    let config = ServerConfig::builder().with_no_client_auth().with_single_cert(vec![own.cert.der().clone()], key);
    let tls = TlsAcceptor::from(Arc::new(config.unwrap()));
    for (scheme, tls) in [("tcp", None), ("tcp+tls", Some(tls))] {
        let dir = tempfile::tempdir().unwrap();
        let authority = dir.path().join("ca.pem");
        fs::write(&authority, own.cert.pem()).unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let target = format!("{scheme}://{}", listener.local_addr().unwrap());
        let authority = authority.display().to_string();
        let plan = plan("syslog", &[("syslog-address", &target), ("syslog-tls-ca-cert", &authority)]);
        let hearing = tokio::spawn(hear(listener, tls));
        let mut file = fs::File::create(dir.path().join("0")).unwrap();
        (1..=LINES).for_each(|at| write!(file, "{at:019} oF 4\n{at:04}\n").unwrap());
        let logs = dir.path().to_owned();
        let open = {
            let logs = logs.clone();
            move |source: LogSource| stream(vec![(source, logs)], Follow::InBatches, |_| true)
        };
        forward(&plan, logs, open, || true, &CancellationToken::new()).await;
        let heard = timeout(Duration::from_secs(120), hearing).await.expect("the sender connects again").unwrap();
        let all: BTreeSet<usize> = heard.iter().filter_map(|text| text.parse().ok()).collect();
        assert!(all.into_iter().eq(1..=LINES), "{scheme}: {} lines", heard.len());
    }
}
