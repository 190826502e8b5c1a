//! Log drivers for the output of containers: their names, options, addresses and tags. Pure functions without I/O.

use std::collections::BTreeMap;

use gtmpl_ng::{Context, Value};
use regex::Regex;

use crate::TimestampMs;
use crate::parse::{parse_bytes, parse_go_bool, parse_go_duration};
use crate::sort::SortExt;
use crate::spec::LogDriver;
use crate::template;

/// Options for additional details in each log line.
const DETAILS: [&str; 5] = ["env", "env-regex", "labels", "labels-regex", "tag"];
/// Options for the size and number of the log files on the node.
const FILES: [&str; 3] = ["compress", "max-file", "max-size"];
/// Options that every driver accepts. They control buffering while the log server is slow or unreachable, and the local
/// cache that `logs` reads.
const COMMON: [&str; 6] =
    ["cache-compress", "cache-disabled", "cache-max-file", "cache-max-size", "max-buffer-size", "mode"];
const SYSLOG: [&str; 7] = [
    "syslog-address",
    "syslog-facility",
    "syslog-format",
    "syslog-tls-ca-cert",
    "syslog-tls-cert",
    "syslog-tls-key",
    "syslog-tls-skip-verify",
];
const GELF: [&str; 5] = [
    "gelf-address",
    "gelf-compression-level",
    "gelf-compression-type",
    "gelf-tcp-max-reconnect",
    "gelf-tcp-reconnect-delay",
];
const FLUENTD: [&str; 11] = [
    "fluentd-address",
    "fluentd-async",
    "fluentd-async-connect",
    "fluentd-async-reconnect-interval",
    "fluentd-buffer-limit",
    "fluentd-max-retries",
    "fluentd-read-timeout",
    "fluentd-request-ack",
    "fluentd-retry-wait",
    "fluentd-sub-second-precision",
    "fluentd-write-timeout",
];
/// Names of the syslog facilities. The index is the facility's code; codes without a name are empty.
pub const FACILITIES: [&str; 24] = [
    "kern", "user", "mail", "daemon", "auth", "syslog", "lpr", "news", "uucp", "cron", "authpriv", "ftp", "", "", "",
    "", "local0", "local1", "local2", "local3", "local4", "local5", "local6", "local7",
];
const FORMATS: [&str; 3] = ["rfc3164", "rfc5424", "rfc5424micro"];
const COMPRESSIONS: [&str; 3] = ["gzip", "none", "zlib"];
const MODES: [&str; 2] = ["blocking", "non-blocking"];

/// All drivers with the options that only some of them accept.
const DRIVERS: [(&str, &[&[&str]]); 7] = [
    ("json-file", &[&FILES, &DETAILS]),
    ("local", &[&FILES, &DETAILS]),
    ("journald", &[&DETAILS]),
    ("syslog", &[&SYSLOG, &DETAILS]),
    ("gelf", &[&GELF, &DETAILS]),
    ("fluentd", &[&FLUENTD, &DETAILS]),
    ("none", &[]),
];

/// Returns the names of all drivers.
pub fn drivers() -> impl Iterator<Item = &'static str> {
    DRIVERS.into_iter().map(|(name, _)| name)
}

/// Returns whether an option has no effect outside a container's own log, whatever the driver is.
pub fn is_local_option(name: &str) -> bool {
    FILES.contains(&name) || DETAILS.contains(&name) || COMMON.contains(&name)
}

/// Driver of containers that name none.
pub const DEFAULT_DRIVER: &str = "json-file";
/// Tag of containers that set none, as in Docker.
const DEFAULT_TAG: &str = "{{.ID}}";

/// Host of a log server whose address only contains a port.
const THIS_HOST: &str = "127.0.0.1";

/// Address of a log server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogAddress {
    /// `HOST:PORT`
    Udp(String),
    Tcp(String),
    Tls(String),
    /// Path of a stream socket.
    Unix(String),
    UnixDatagram(String),
}

impl LogAddress {
    /// Parses `SCHEME://HOST[:PORT]` or `unix://PATH`. The default scheme is TCP.
    ///
    /// # Errors
    /// Returns a description of the problem.
    pub fn parse(text: &str, port: Option<u16>) -> Result<Self, String> {
        let (scheme, rest) = text.split_once("://").unwrap_or(("tcp", text));
        let path = || match rest.starts_with('/') {
            true => Ok(rest.to_owned()),
            false => Err(format!("\"{text}\" does not contain an absolute path")),
        };
        let host = || {
            let rest = rest.trim_end_matches('/');
            let port_of = |port: &str| port.parse::<u16>().is_ok_and(|port| port > 0);
            match rest.rsplit_once(':') {
                Some(("", port)) if port_of(port) => Ok(format!("{THIS_HOST}:{port}")),
                Some((_, port)) if port_of(port) => Ok(rest.to_owned()),
                Some((_, port)) if !port.ends_with(']') => {
                    Err(format!("port is \"{port}\" in \"{text}\"; must be 1-65535"))
                }
                _ if rest.is_empty() => Err(format!("\"{text}\" does not contain a host")),
                _ => match port {
                    Some(port) => Ok(format!("{rest}:{port}")),
                    None => Err(format!("\"{text}\" does not contain a port")),
                },
            }
        };
        Ok(match scheme {
            "udp" => Self::Udp(host()?),
            "tcp" => Self::Tcp(host()?),
            "tls" | "tcp+tls" => Self::Tls(host()?),
            "unix" => Self::Unix(path()?),
            "unixgram" => Self::UnixDatagram(path()?),
            other => return Err(format!("unknown protocol \"{other}\" in \"{text}\"")),
        })
    }
}

/// Returns the problems with a driver and its options, each as the name of a flag and a message.
#[must_use]
pub fn problems(driver: &LogDriver) -> Vec<(&'static str, String)> {
    let LogDriver { name, options } = driver;
    let name = if name.is_empty() { DEFAULT_DRIVER } else { name };
    let Some((_, own)) = DRIVERS.iter().find(|(known, _)| *known == name) else {
        let names: Vec<&str> = DRIVERS.iter().map(|(name, _)| *name).collect();
        // The Docker API looks for `invalid log-driver: "NAME"`, so the message must start with the name.
        let problem = format!("\"{name}\" is not a known log driver; must be one of {}", names.join(", "));
        return vec![("log-driver", problem)];
    };
    let mut found = Vec::new();
    // Docker accepts any option for the driver `none`.
    for (key, value) in options.iter().filter(|_| name != "none") {
        let is_own = own.iter().any(|options| options.contains(&key.as_str()));
        if !is_own && !COMMON.contains(&key.as_str()) {
            let mut allowed: Vec<&str> = own.iter().flat_map(|options| options.iter().copied()).chain(COMMON).collect();
            allowed.order();
            let allowed = allowed.join(", ");
            found.push((
                "log-opt",
                format!("unknown log opt \"{key}\" for {name} log driver; must be one of {allowed}"),
            ));
        } else if let Some(allowed) = refusal(name, key, value) {
            found.push(("log-opt", format!("{key} is \"{value}\"; must be {allowed}")));
        }
    }
    if name == "gelf" && !options.contains_key("gelf-address") {
        found.push(("log-opt", "gelf needs gelf-address, e.g. udp://logs.example:12201".into()));
    }
    found
}

/// Returns the allowed values if `value` is invalid for the option `key`.
fn refusal(driver: &str, key: &str, value: &str) -> Option<String> {
    let one_of = |all: &[&str]| {
        let named: Vec<&str> = all.iter().copied().filter(|name| !name.is_empty()).collect();
        (!named.contains(&value)).then(|| format!("one of {}", named.join(", ")))
    };
    let unless = |holds: bool, allowed: &str| (!holds).then(|| allowed.to_owned());
    match key {
        "max-size" | "cache-max-size" | "max-buffer-size" | "fluentd-buffer-limit" => {
            let is_size = parse_bytes(value).is_ok_and(|size| size.0 > 0);
            unless(is_size, "a size such as 10m")
        }
        "max-file" | "cache-max-file" => {
            unless(value.parse::<u32>().is_ok_and(|count| count > 0), "a whole number of at least 1")
        }
        "fluentd-max-retries" | "gelf-tcp-max-reconnect" | "gelf-tcp-reconnect-delay" => {
            unless(value.parse::<u32>().is_ok(), "a whole number of at least 0")
        }
        "compress"
        | "cache-compress"
        | "cache-disabled"
        | "fluentd-async"
        | "fluentd-async-connect"
        | "fluentd-request-ack"
        | "fluentd-sub-second-precision" => unless(parse_go_bool(value).is_some(), "true or false"),
        "fluentd-retry-wait"
        | "fluentd-async-reconnect-interval"
        | "fluentd-read-timeout"
        | "fluentd-write-timeout" => {
            unless(value.parse::<u64>().is_ok() || parse_go_duration(value).is_ok(), "a duration such as 1s")
        }
        "mode" => one_of(&MODES),
        "syslog-facility" => {
            let is_number = value.parse::<usize>().is_ok_and(|number| number < FACILITIES.len());
            one_of(&FACILITIES).filter(|_| !is_number)
        }
        "syslog-format" => one_of(&FORMATS),
        "gelf-compression-type" => one_of(&COMPRESSIONS),
        "gelf-compression-level" => {
            unless(value.parse::<i32>().is_ok_and(|level| (-1..=9).contains(&level)), "-1 to 9")
        }
        "tag" => tag(value, &Labelled::default()).err().map(|problem| format!("a template: {problem}")),
        "env-regex" | "labels-regex" => unless(Regex::new(value).is_ok(), "a regular expression"),
        "syslog-address" | "fluentd-address" | "gelf-address" => {
            let allowed = match driver {
                "syslog" => "udp://, tcp:// and tcp+tls://HOST[:PORT], unix:// and unixgram://PATH",
                "gelf" => "udp:// or tcp://HOST:PORT",
                _ => "HOST[:PORT], tcp:// and tls://HOST[:PORT], and unix://PATH",
            };
            let address = LogAddress::parse(value, default_port(driver));
            let is_taken = match address {
                Ok(LogAddress::Udp(_)) => driver != "fluentd",
                Ok(LogAddress::Tcp(_)) => driver == "fluentd" || value.contains("://"),
                Ok(LogAddress::Tls(_) | LogAddress::Unix(_)) => driver != "gelf",
                Ok(LogAddress::UnixDatagram(_)) => driver == "syslog",
                Err(_) => false,
            };
            unless(is_taken, allowed)
        }
        _ => None,
    }
}

/// Returns the port of a driver's log server if the address contains none.
#[must_use]
pub fn default_port(driver: &str) -> Option<u16> {
    match driver {
        // Docker's default, even for syslog over TLS, whose standard port is 6514.
        "syslog" => Some(514),
        "fluentd" => Some(24224),
        _ => None,
    }
}

/// Returns the log driver of a container. The service's settings take precedence over the node's defaults.
#[must_use]
pub fn driver_of(own: Option<&LogDriver>, default: &LogDriver) -> LogDriver {
    match own {
        None => default.clone(),
        Some(own) if own.name.is_empty() => {
            let options = default.options.iter().chain(&own.options).map(|(k, v)| (k.clone(), v.clone())).collect();
            LogDriver { name: default.name.clone(), options }
        }
        Some(own) => own.clone(),
    }
}

/// Properties of a container that log drivers can add to its lines.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Labelled {
    pub id: String,
    pub name: String,
    pub image: String,
    /// `sha256:…`
    pub image_id: String,
    pub created: TimestampMs,
    /// Program and arguments.
    pub command: String,
    /// Hostname of the node.
    pub hostname: String,
    /// `KEY=VALUE`
    pub env: Vec<String>,
    pub labels: BTreeMap<String, String>,
}

/// Length of a shortened id.
const SHORT: usize = 12;

/// Expands the template of a tag for a container. An empty template gives the container's short id.
///
/// # Errors
/// Returns a description of the problem in the template.
pub fn tag(template: &str, container: &Labelled) -> Result<String, String> {
    let template = if template.is_empty() { DEFAULT_TAG } else { template };
    let image_id = container.image_id.trim_start_matches("sha256:");
    let short = |id: &str| id.chars().take(SHORT).collect::<String>();
    let fields = [
        ("ID", short(&container.id)),
        ("FullID", container.id.clone()),
        ("Name", container.name.clone()),
        ("FullName", format!("/{}", container.name)),
        ("ImageID", short(image_id)),
        ("ImageFullID", container.image_id.clone()),
        ("ImageName", container.image.clone()),
        ("Command", container.command.clone()),
        ("Hostname", container.hostname.clone()),
        ("DaemonName", "rswarm".to_owned()),
    ];
    let mut record: std::collections::HashMap<String, Value> =
        fields.into_iter().map(|(key, value)| (key.to_owned(), Value::String(value))).collect();
    let labels = container.labels.iter().map(|(key, value)| (key.clone(), Value::from(value.as_str()))).collect();
    record.insert("ContainerLabels".to_owned(), Value::Object(labels));
    template::render(template, &Context::from(Value::Object(record)), &[])
}

/// Returns the labels and environment variables of a container that its log options select.
#[must_use]
pub fn attributes(options: &BTreeMap<String, String>, container: &Labelled) -> BTreeMap<String, String> {
    let option = |name: &str| options.get(name).map_or("", String::as_str);
    let named = |list: &str, pattern: &str| {
        let names: Vec<String> = option(list).split(',').map(str::to_owned).collect();
        let pattern = Some(option(pattern)).filter(|text| !text.is_empty()).and_then(|text| Regex::new(text).ok());
        move |key: &str| names.iter().any(|name| name == key) || pattern.as_ref().is_some_and(|p| p.is_match(key))
    };
    let (is_label, is_variable) = (named("labels", "labels-regex"), named("env", "env-regex"));
    let labels = container.labels.iter().filter(|(key, _)| is_label(key)).map(|(k, v)| (k.clone(), v.clone()));
    let env = container.env.iter().filter_map(|pair| pair.split_once('=')).filter(|(key, _)| is_variable(key));
    labels.chain(env.map(|(key, value)| (key.to_owned(), value.to_owned()))).collect()
}

/// Returns the details that `logs --details` shows before each line: the labels and variables that the log options
/// select, and the tag if it is set.
#[must_use]
pub fn details(options: &BTreeMap<String, String>, container: &Labelled) -> BTreeMap<String, String> {
    let mut found = attributes(options, container);
    if let Some(template) = options.get("tag").filter(|text| !text.is_empty()) {
        // The template was validated with an empty container. If it still fails for this one, show the template itself.
        found.insert("tag".to_owned(), tag(template, container).unwrap_or_else(|_| template.clone()));
    }
    found
}

/// Formats the details as Docker prints them before a log line: `KEY=VALUE,…`, sorted by key and encoded as in a URL's
/// query.
#[must_use]
pub fn details_text(details: &BTreeMap<String, String>) -> String {
    let escaped = |text: &str| {
        let byte = |byte: u8| match byte {
            b' ' => "+".to_owned(),
            b'-' | b'.' | b'_' | b'~' => char::from(byte).to_string(),
            _ if byte.is_ascii_alphanumeric() => char::from(byte).to_string(),
            _ => format!("%{byte:02X}"),
        };
        text.bytes().map(byte).collect::<String>()
    };
    let pairs: Vec<String> =
        details.iter().map(|(key, value)| format!("{}={}", escaped(key), escaped(value))).collect();
    pairs.join(",")
}

/// Returns a test for the lines that contain a match of a regular expression. An empty pattern matches all lines.
///
/// # Errors
/// Returns why the pattern is invalid or too large.
pub fn filter(pattern: &str) -> Result<impl Fn(&[u8]) -> bool + Send + Sync + use<>, String> {
    const COMPILED_BYTES_MAX: usize = 1 << 20;
    const PATTERN_BYTES_MAX: usize = 1_000;
    if pattern.len() > PATTERN_BYTES_MAX {
        return Err(format!("longer than {PATTERN_BYTES_MAX} bytes"));
    }
    let compiled =
        (!pattern.is_empty()).then(|| regex::bytes::RegexBuilder::new(pattern).size_limit(COMPILED_BYTES_MAX).build());
    let last_line = |error: regex::Error| error.to_string().lines().last().unwrap_or_default().replace("error: ", "");
    let compiled = compiled.transpose().map_err(last_line)?;
    Ok(move |line: &[u8]| compiled.as_ref().is_none_or(|regex| regex.is_match(line)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn driver(name: &str, options: &[(&str, &str)]) -> LogDriver {
        let options = options.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
        LogDriver { name: name.into(), options }
    }

    #[test]
    fn log_options_must_belong_to_their_driver_and_have_valid_values() {
        for (name, options) in [
            ("", vec![("tag", "{{.Name}}"), ("labels", "a,b"), ("mode", "non-blocking"), ("max-buffer-size", "4m")]),
            ("local", vec![("max-size", "10m"), ("compress", "true"), ("labels", "tier"), ("tag", "x")]),
            ("journald", vec![("tag", "web"), ("env-regex", "^A")]),
            ("syslog", vec![("syslog-address", "tcp+tls://logs:6514"), ("syslog-facility", "local3")]),
            ("syslog", vec![("syslog-address", "unixgram:///dev/log"), ("syslog-facility", "3")]),
            ("gelf", vec![("gelf-address", "udp://[fd00::1]:12201"), ("gelf-compression-type", "none")]),
            (
                "fluentd",
                vec![("fluentd-address", "localhost"), ("fluentd-async-connect", "true"), ("tag", "d.{{.Name}}")],
            ),
            ("fluentd", vec![("fluentd-retry-wait", "1s"), ("fluentd-max-retries", "30")]),
            ("none", vec![("max-size", "whatever")]),
        ] {
            assert_eq!(problems(&driver(name, &options)), [], "{name} {options:?}");
        }
        for (name, options, expected) in [
            (
                "splunk",
                vec![],
                "\"splunk\" is not a known log driver; must be one of json-file, local, journald, syslog",
            ),
            (
                "local",
                vec![("syslog-format", "x")],
                "unknown log opt \"syslog-format\" for local log driver; must be one of cache-compress",
            ),
            ("syslog", vec![("syslog-address", "logs:514")], "must be udp://, tcp://"),
            ("syslog", vec![("syslog-facility", "loud")], "must be one of kern, user"),
            ("gelf", vec![("gelf-address", "udp://logs")], "must be udp:// or tcp://HOST:PORT"),
            ("gelf", vec![], "gelf needs gelf-address"),
            ("fluentd", vec![("fluentd-address", "udp://a:1")], "must be HOST[:PORT]"),
            ("fluentd", vec![("tag", "{{.Nme}}")], "must be a template: unknown field .Nme"),
            ("json-file", vec![("mode", "block")], "mode is \"block\"; must be one of blocking, non-blocking"),
            ("json-file", vec![("labels-regex", "(")], "must be a regular expression"),
        ] {
            let found = problems(&driver(name, &options));
            assert!(found.len() == 1 && found[0].1.contains(expected), "{name} {options:?}: {found:?}");
        }
    }

    #[test]
    fn tags_and_details_expand_to_their_values() {
        let container = Labelled {
            id: "0123456789abcdef".into(),
            name: "web.1.x".into(),
            image: "nginx:1".into(),
            image_id: format!("sha256:{}", "b".repeat(64)),
            env: vec!["A=1".into(), "B=2".into(), "C".into()],
            labels: [("tier".to_owned(), "front".to_owned())].into(),
            command: "sh -c run".into(),
            hostname: "w1".into(),
            ..Labelled::default()
        };
        for (template, expected) in [
            ("", "0123456789ab"),
            ("docker.{{.Name}}.x", "docker.web.1.x.x"),
            ("{{.ImageName}}/{{.ImageID}}", "nginx:1/bbbbbbbbbbbb"),
            ("{{index .ContainerLabels \"tier\"}}", "front"),
            ("{{.Hostname}}: {{.Command}}", "w1: sh -c run"),
        ] {
            assert_eq!(tag(template, &container).as_deref(), Ok(expected));
        }
        let options = driver("", &[("labels", "tier,none"), ("env-regex", "^[BC]$")]).options;
        let found: Vec<_> = attributes(&options, &container).into_iter().collect();
        assert_eq!(found, [("B".to_owned(), "2".to_owned()), ("tier".to_owned(), "front".to_owned())]);
        let options = driver("", &[("labels", "tier"), ("tag", "{{.ImageName}} {{.Name}}")]).options;
        assert_eq!(details_text(&details(&options, &container)), "tag=nginx%3A1+web.1.x,tier=front");
        assert_eq!(details_text(&details(&BTreeMap::new(), &container)), "");
    }

    #[test]
    fn addresses_get_dockers_defaults() {
        for (text, driver, expected) in [
            ("tcp+tls://logs", "syslog", LogAddress::Tls("logs:514".into())),
            ("udp://logs/", "syslog", LogAddress::Udp("logs:514".into())),
            ("udp://:1514", "syslog", LogAddress::Udp("127.0.0.1:1514".into())),
            ("tls://[fd00::1]", "fluentd", LogAddress::Tls("[fd00::1]:24224".into())),
            (":24225", "fluentd", LogAddress::Tcp("127.0.0.1:24225".into())),
        ] {
            assert_eq!(LogAddress::parse(text, default_port(driver)), Ok(expected), "{text}");
        }
        assert!(LogAddress::parse("udp://logs", default_port("gelf")).is_err());
    }
}
