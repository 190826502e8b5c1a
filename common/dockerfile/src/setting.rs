//! Instructions that change an image's defaults for containers (Docker's `Config`), and their lines in the history.

use std::collections::BTreeMap;
use std::time::Duration;

use rswarm_types::sort::SortExt;
use serde_json::{Map, Value, json};

use crate::command::Flags;
use crate::expand::{Expander, Variables};
use crate::limits::Budget;
use crate::{names, words};

pub(crate) type Config = Map<String, Value>;

/// The flags of `HEALTHCHECK` that take a duration, with their keys in the config.
const HEALTH_TIMES: [(&str, &str); 4] = [
    ("interval", "Interval"),
    ("timeout", "Timeout"),
    ("start-period", "StartPeriod"),
    ("start-interval", "StartInterval"),
];

#[derive(Clone, Debug)]
pub(crate) enum Setting {
    Cmd(CommandLine),
    Entrypoint(CommandLine),
    Env(Pairs),
    Expose(Vec<String>),
    Healthcheck(Health),
    Label(Pairs),
    Maintainer(String),
    OnBuild(String),
    Shell(Vec<String>),
    StopSignal(String),
    User(String),
    Volume(Vec<String>),
    Workdir(String),
}

#[derive(Clone, Debug)]
pub(crate) enum CommandLine {
    /// A JSON list.
    Exec(Vec<String>),
    Shell(String),
}

/// The names and values of `ENV` or `LABEL`.
#[derive(Clone, Debug)]
pub(crate) struct Pairs {
    pub(crate) pairs: Vec<(String, String)>,
    /// The form `NAME VALUE`, without `=`.
    pub(crate) is_legacy: bool,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Health {
    test: Vec<String>,
    /// Durations in the order of [`HEALTH_TIMES`]. Zero means the default.
    times: [Duration; 4],
    retries: u32,
}

/// The position of each variable in a config's `Env`, so that `ENV` need not read all earlier variables.
#[derive(Clone, Debug, Default)]
pub(crate) struct EnvIndex(BTreeMap<String, usize>);

impl Setting {
    /// Returns the instruction with its variables expanded. Commands are left to the container's shell.
    pub(crate) fn expanded(&self, expander: &mut Expander<'_>) -> Result<Self, String> {
        Ok(match self {
            Self::Env(pairs) => Self::Env(pairs.expanded(expander)?),
            Self::Label(pairs) => Self::Label(pairs.expanded(expander)?),
            Self::Expose(words) => {
                let mut sorted = words.clone();
                sorted.order();
                Self::Expose(expander.words(&sorted)?.join(" ").split_whitespace().map(str::to_owned).collect())
            }
            Self::StopSignal(signal) => Self::StopSignal(expander.word(signal)?),
            Self::User(user) => Self::User(expander.word(user)?),
            Self::Volume(paths) => Self::Volume(expander.words(paths)?),
            Self::Workdir(path) => Self::Workdir(expander.word(path)?),
            other => other.clone(),
        })
    }

    /// Changes `config`, and returns the line for the image's history. `ONBUILD` has none.
    ///
    /// `has_own_cmd` says whether a `CMD` came earlier in the same stage. `ENTRYPOINT` clears only an inherited one.
    pub(crate) fn apply(
        &self,
        config: &mut Config,
        env: &mut EnvIndex,
        has_own_cmd: bool,
        budget: &Budget,
    ) -> Result<Option<String>, String> {
        let mut put = |key: &str, value: Value| drop(config.insert(key.into(), value));
        Ok(Some(match self {
            Self::Cmd(line) => format!("CMD {}", set_command(config, "Cmd", line, budget)?),
            Self::Entrypoint(line) => {
                if !has_own_cmd {
                    config.remove("Cmd");
                }
                format!("ENTRYPOINT {}", set_command(config, "Entrypoint", line, budget)?)
            }
            Self::Env(pairs) => {
                env.set(config, &pairs.pairs);
                format!("ENV{}", pairs.listed())
            }
            Self::Expose(words) => {
                let mut ports = Vec::new();
                for word in words {
                    let more = self::ports(word)?;
                    budget.spend(more.len() * size_of::<(String, Value)>())?;
                    ports.extend(more);
                }
                object(config, "ExposedPorts")?.extend(ports.iter().map(|port| (port.clone(), json!({}))));
                format!("EXPOSE [{}]", ports.join(" "))
            }
            Self::Healthcheck(health) => {
                put("Healthcheck", health.to_json());
                let times = HEALTH_TIMES
                    .iter()
                    .zip(health.times)
                    .map(|((_, key), time)| format!("{key}:{}", go_duration(time)));
                let times = times.collect::<Vec<_>>().join(" ");
                format!("HEALTHCHECK {{Test:[{}] {times} Retries:{}}}", health.test.join(" "), health.retries)
            }
            Self::Label(pairs) => {
                let labels = pairs.pairs.iter().map(|(name, value)| (name.clone(), value.as_str().into()));
                object(config, "Labels")?.extend(labels);
                format!("LABEL{}", pairs.listed())
            }
            Self::Maintainer(name) => format!("MAINTAINER {name}"),
            Self::OnBuild(trigger) => {
                match config.get_mut("OnBuild") {
                    Some(Value::Array(triggers)) => triggers.push(trigger.as_str().into()),
                    _ => drop(config.insert("OnBuild".into(), json!([trigger]))),
                }
                return Ok(None);
            }
            Self::Shell(words) => {
                put("Shell", json!(words));
                format!("SHELL [{}]", words.join(" "))
            }
            Self::StopSignal(signal) => {
                rswarm_types::signal::number(signal).map_err(|error| error.to_string())?;
                put("StopSignal", json!(signal));
                format!("STOPSIGNAL {signal}")
            }
            Self::User(user) => {
                put("User", json!(user));
                format!("USER {user}")
            }
            Self::Volume(paths) => {
                if paths.iter().any(|path| path.trim().is_empty()) {
                    return Err("a path is empty".into());
                }
                object(config, "Volumes")?.extend(paths.iter().map(|path| (path.trim().to_owned(), json!({}))));
                format!("VOLUME [{}]", paths.join(" "))
            }
            Self::Workdir(path) => {
                let dir = names::absolute(text(config, "WorkingDir"), path);
                config.insert("WorkingDir".into(), json!(dir));
                format!("WORKDIR {dir}")
            }
        }))
    }
}

impl CommandLine {
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        Ok(words::json(text)?.map_or_else(|| Self::Shell(text.to_owned()), Self::Exec))
    }

    /// Returns the program and its arguments, with the shell of `config` if the command needs one.
    pub(crate) fn argv(&self, config: &Config) -> Vec<String> {
        match self {
            Self::Exec(words) => words.clone(),
            Self::Shell(text) => {
                let mut argv = texts(config, "Shell");
                if argv.is_empty() {
                    argv = vec!["/bin/sh".into(), "-c".into()];
                }
                argv.push(text.clone());
                argv
            }
        }
    }
}

impl Pairs {
    /// Parses `NAME=VALUE…`, or `NAME VALUE` where the rest of the line is one value.
    pub(crate) fn parse(text: &str, escape: char) -> Result<Self, String> {
        let words = words::split(text, escape)?;
        if !words.first().ok_or("it needs a name and a value")?.contains('=') {
            return match words::first(text) {
                (_, "") => Err("it needs a value".into()),
                (name, value) => Ok(Self { pairs: vec![(name.to_owned(), value.to_owned())], is_legacy: true }),
            };
        }
        let pair = |word: &String| match word.split_once('=') {
            Some((name, value)) => Ok((name.to_owned(), value.to_owned())),
            None => Err(format!("\"{word}\" must have the form NAME=VALUE, like the first word")),
        };
        Ok(Self { pairs: words.iter().map(pair).collect::<Result<_, _>>()?, is_legacy: false })
    }

    fn expanded(&self, expander: &mut Expander<'_>) -> Result<Self, String> {
        let pair = |(name, value): &(String, String)| match expander.word(name)? {
            name if name.is_empty() => Err("a name is empty".to_owned()),
            name => Ok((name, expander.word(value)?)),
        };
        Ok(Self { pairs: self.pairs.iter().map(pair).collect::<Result<_, _>>()?, is_legacy: self.is_legacy })
    }

    fn listed(&self) -> String {
        self.pairs.iter().flat_map(|(name, value)| [" ", name, "=", value]).collect()
    }
}

impl Health {
    /// Parses `NONE` or `CMD …`.
    pub(crate) fn parse(text: &str, flags: &mut Flags) -> Result<Self, String> {
        let mut health = Self::default();
        for ((name, _), time) in HEALTH_TIMES.iter().zip(&mut health.times) {
            let Some(value) = flags.text(name)? else { continue };
            let parsed = rswarm_types::parse::parse_go_duration(&value).ok();
            let parsed = parsed.filter(|time| time.is_zero() || *time >= Duration::from_millis(1));
            *time = parsed.ok_or_else(|| format!("--{name} cannot be \"{value}\": use a duration of at least 1ms"))?;
        }
        if let Some(value) = flags.text("retries")? {
            health.retries = value.parse().map_err(|_| format!("--retries cannot be \"{value}\""))?;
        }
        let (kind, command) = words::first(text);
        health.test = match (kind.to_ascii_uppercase().as_str(), CommandLine::parse(command)?) {
            ("NONE", _) if command.is_empty() => vec!["NONE".to_owned()],
            ("CMD", CommandLine::Exec(words)) if !words.is_empty() => [vec!["CMD".to_owned()], words].concat(),
            ("CMD", CommandLine::Shell(line)) if !line.is_empty() => vec!["CMD-SHELL".to_owned(), line],
            _ => return Err("it needs CMD and a command, or NONE alone".into()),
        };
        Ok(health)
    }

    fn to_json(&self) -> Value {
        let nanoseconds = self.times.map(|time| u64::try_from(time.as_nanos()).unwrap_or(u64::MAX));
        let numbers =
            HEALTH_TIMES.iter().map(|(_, key)| *key).zip(nanoseconds).chain([("Retries", self.retries.into())]);
        let given = numbers.filter(|(_, number)| *number != 0).map(|(key, number)| (key, json!(number)));
        [("Test", json!(self.test))].into_iter().chain(given).collect()
    }
}

/// Returns a string of the config, or an empty one.
pub(crate) fn text<'a>(config: &'a Config, key: &str) -> &'a str {
    config.get(key).and_then(Value::as_str).unwrap_or_default()
}

/// Returns a list of strings of the config, or an empty one.
pub(crate) fn texts(config: &Config, key: &str) -> Vec<String> {
    let list = config.get(key).and_then(Value::as_array);
    list.into_iter().flatten().filter_map(|value| value.as_str().map(str::to_owned)).collect()
}

/// Returns the variables in the config's `Env`.
pub(crate) fn variables(config: &Config) -> Variables {
    let pair = |variable: &String| {
        let (name, value) = variable.split_once('=').unwrap_or((variable, ""));
        (name.to_owned(), value.to_owned())
    };
    texts(config, "Env").iter().map(pair).collect()
}

impl EnvIndex {
    pub(crate) fn of(config: &Config) -> Self {
        let all = config.get("Env").and_then(Value::as_array).into_iter().flatten().zip(0..);
        Self(all.filter_map(|(variable, at)| Some((variable.as_str()?.split('=').next()?.to_owned(), at))).collect())
    }

    /// Sets variables in the `Env` of the indexed config. A variable that exists keeps its position.
    pub(crate) fn set(&mut self, config: &mut Config, pairs: &[(String, String)]) {
        let list = config.entry("Env").or_insert(Value::Null);
        let mut all = if let Value::Array(all) = list.take() { all } else { Vec::new() };
        for (name, value) in pairs {
            let at = *self.0.entry(name.clone()).or_insert(all.len());
            all.resize(all.len().max(at + 1), Value::Null);
            all[at] = format!("{name}={value}").into();
        }
        *list = Value::Array(all);
    }
}

/// Returns an object of the config, and creates it if necessary.
pub(crate) fn object<'a>(config: &'a mut Config, key: &str) -> Result<&'a mut Config, String> {
    let value = config.entry(key).or_insert(Value::Null);
    if value.is_null() {
        *value = json!({});
    }
    value.as_object_mut().ok_or_else(|| format!("the image's {key} is not an object"))
}

/// Sets a command, and returns it as Go prints a list of quoted strings.
fn set_command(config: &mut Config, key: &str, line: &CommandLine, budget: &Budget) -> Result<String, String> {
    let argv = if matches!(line, CommandLine::Shell(text) if text.is_empty()) { Vec::new() } else { line.argv(config) };
    let listed = argv.iter().map(|word| go_quoted(word)).collect::<Vec<_>>().join(" ");
    budget.spend(listed.len())?;
    config.insert(key.into(), if argv.is_empty() { Value::Null } else { argv.into() });
    Ok(format!("[{listed}]"))
}

/// Parses `80`, `53/udp` or `8000-8010`. Like Docker, ignores the host's side in `8080:80`.
fn ports(word: &str) -> Result<Vec<String>, String> {
    let own = word.rsplit(':').next().unwrap_or(word);
    let (ports, protocol) = own.split_once('/').unwrap_or((own, ""));
    let (first, last) = ports.split_once('-').unwrap_or((ports, ports));
    let protocol = if protocol.is_empty() { "tcp".to_owned() } else { protocol.to_ascii_lowercase() };
    let range = first.parse::<u16>().ok().zip(last.parse::<u16>().ok()).filter(|(first, last)| first <= last);
    let Some((first, last)) = range.filter(|_| matches!(protocol.as_str(), "tcp" | "udp" | "sctp")) else {
        return Err(format!("\"{word}\" is not a port: use PORT[-PORT][/tcp|/udp|/sctp]"));
    };
    Ok((first..=last).map(|port| format!("{port}/{protocol}")).collect())
}

fn go_quoted(text: &str) -> String {
    let escaped = |letter: char| match letter {
        '"' | '\\' | '\n' | '\r' | '\t' => letter.escape_default().to_string(),
        _ if letter.is_ascii_control() => format!("\\x{:02x}", u32::from(letter)),
        _ => letter.to_string(),
    };
    format!("\"{}\"", text.chars().map(escaped).collect::<String>())
}

/// Formats a duration of zero or at least a millisecond as Go does, e.g. `1m30s`.
fn go_duration(time: Duration) -> String {
    let (hours, minutes) = (time.as_secs() / 3600, time.as_secs() / 60 % 60);
    let seconds = Duration::new(time.as_secs() % 60, time.subsec_nanos()).as_secs_f64();
    match (hours, minutes) {
        _ if time.as_secs() == 0 && !time.is_zero() => format!("{}ms", f64::from(time.subsec_nanos()) / 1e6),
        (0, 0) => format!("{seconds}s"),
        (0, _) => format!("{minutes}m{seconds}s"),
        _ => format!("{hours}h{minutes}m{seconds}s"),
    }
}
