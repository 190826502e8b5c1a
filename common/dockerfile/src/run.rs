//! The command and the mounts of `RUN`.

use std::collections::BTreeMap;

use rswarm_types::parse::csv::split_csv;

use crate::expand::Expander;
use crate::lines::{Heredoc, Line};
use crate::names;
use crate::plan::{Access, Mount, Sharing, Source};
use crate::setting::CommandLine;

/// The folder of a heredoc that runs as a file. It is the same as in BuildKit, because the history shows it.
const SCRIPT_FOLDER: &str = "/dev/pipes";

/// Returns the command with its heredocs, and the path and content of the script that it runs, if any.
pub(crate) fn with_heredocs(
    command: &CommandLine,
    line: &Line,
) -> Result<(CommandLine, Option<(String, String)>), String> {
    let (CommandLine::Shell(text), Some(first)) = (command, line.heredocs.first()) else {
        return Ok((command.clone(), None));
    };
    if Heredoc::announced_by(text).is_none() {
        return Ok((CommandLine::Shell(format!("{text}{}", line.written_heredocs())), None));
    }
    let content = first.content();
    if !content.starts_with("#!") {
        // An empty script still has to start the shell.
        return Ok((CommandLine::Shell(if content.is_empty() { "\n".into() } else { content }), None));
    }
    let path = format!("{SCRIPT_FOLDER}/{}", file_name(first)?);
    Ok((CommandLine::Shell(path.clone()), Some((path, content))))
}

/// Returns the name of a heredoc that becomes a file.
pub(crate) fn file_name(heredoc: &Heredoc) -> Result<&str, String> {
    if heredoc.name.contains('/') || matches!(heredoc.name.as_str(), "." | "..") {
        return Err(format!("the heredoc's name \"{}\" is not a file name", heredoc.name));
    }
    Ok(&heredoc.name)
}

/// The fields of a `--mount` by their usual names, with variables still in their values.
#[derive(Clone, Debug)]
pub(crate) struct MountFields(BTreeMap<&'static str, String>);

/// The facts about a `RUN` instruction that its mounts depend on.
pub(crate) struct MountPlace<'a> {
    pub(crate) dir: &'a str,
    /// The files that `from=` names.
    pub(crate) from: Option<Source>,
    /// Number of ssh mounts before this mount.
    pub(crate) ssh_mounts: usize,
}

impl MountFields {
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let mut fields = BTreeMap::new();
        for field in split_csv(text)?.into_iter().filter(|field| !field.is_empty()) {
            let (key, value) = field.split_once('=').map_or((field.as_str(), None), |(key, value)| (key, Some(value)));
            let key = match key.to_ascii_lowercase().as_str() {
                "src" => "source",
                "dst" | "destination" => "target",
                "ro" => "readonly",
                "rw" => "readwrite",
                other => {
                    *KEYS.iter().find(|key| **key == other).ok_or_else(|| format!("--mount has no option \"{key}\""))?
                }
            };
            let value = value.or(matches!(key, "readonly" | "readwrite" | "required").then_some("true"));
            let value = value.ok_or_else(|| format!("\"{key}\" in --mount needs a value"))?;
            if key == "from" && value.contains('$') {
                return Err(
                    "\"from\" doesn't support variable expansion: add a stage with FROM $VARIABLE AS NAME".into()
                );
            }
            fields.insert(key, value.to_owned());
        }
        Ok(Self(fields))
    }

    /// Returns the value of `from=`.
    pub(crate) fn source(&self) -> Option<&str> {
        self.0.get("from").map(String::as_str).filter(|from| !from.is_empty())
    }

    /// Expands the values and fills in the defaults.
    pub(crate) fn resolve(&self, expander: &mut Expander<'_>, place: MountPlace<'_>) -> Result<Mount, String> {
        let mut fields = Self(BTreeMap::new());
        for (key, value) in &self.0 {
            fields.0.extend(Some((*key, expander.word(value)?)).filter(|(_, value)| !value.is_empty()));
        }
        let kind = fields.0.remove("type").map_or("bind".to_owned(), |kind| kind.to_ascii_lowercase());
        let mount = fields.take_mount(&kind, place)?;
        // BuildKit accepts these options for every type and ignores them.
        fields.0.retain(|key, _| !matches!(*key, "id" | "readonly" | "readwrite" | "source" | "env"));
        match fields.0.keys().next() {
            Some(key) => Err(format!("\"{key}\" is not allowed for a mount of type {kind}")),
            None => Ok(mount),
        }
    }

    fn take_mount(&mut self, kind: &str, place: MountPlace<'_>) -> Result<Mount, String> {
        let written_target = self.0.remove("target");
        let target = written_target.as_ref().map(|target| names::absolute(place.dir, target));
        if target.as_deref() == Some("/") {
            return Err("invalid mount target \"/\"".into());
        }
        // Without a target, BuildKit mounts on the working directory.
        let folder =
            || target.clone().or((place.dir != "/").then(|| place.dir.to_owned())).ok_or("--mount needs a target");
        let is_read_only = self.switch("readonly")?.or(self.switch("readwrite")?.map(|is_writable| !is_writable));
        Ok(match kind {
            "bind" => Mount::Bind {
                target: folder()?,
                path: self.take_path(),
                from: place.from.unwrap_or(Source::Context(String::new())),
                is_writable: is_read_only == Some(false),
            },
            "cache" => Mount::Cache {
                target: folder()?,
                id: self.0.remove("id").unwrap_or_else(|| names::clean(&written_target.unwrap_or_default())),
                sharing: match self.0.remove("sharing").map(|sharing| sharing.to_ascii_lowercase()).as_deref() {
                    None | Some("shared") => Sharing::Shared,
                    Some("private") => Sharing::Private,
                    Some("locked") => Sharing::Locked,
                    Some(other) => {
                        return Err(format!("sharing cannot be \"{other}\": must be shared, private or locked"));
                    }
                },
                is_read_only: is_read_only == Some(true),
                path: self.take_path(),
                from: place.from.unwrap_or(Source::Scratch),
                access: self.access(0o755)?,
            },
            "tmpfs" => Mount::Tmpfs {
                target: folder()?,
                size_bytes: self
                    .take("size", |size| rswarm_types::parse::parse_bytes(size).ok().map(|bytes| bytes.0))?,
            },
            "secret" => {
                let last_part = |path: &str| path.rsplit('/').next().unwrap_or_default().to_owned();
                let id = match (self.0.remove("id"), self.0.remove("source")) {
                    (Some(_), Some(_)) => return Err("a secret cannot have both id and source".into()),
                    (id, source) => id.or(source).or(target.as_deref().map(last_part)),
                };
                let id = id.ok_or("a secret needs an id or a target")?;
                let env = self.0.remove("env");
                Mount::Secret {
                    target: target.or_else(|| env.is_none().then(|| names::absolute("/run/secrets", &last_part(&id)))),
                    id,
                    env,
                    is_required: self.switch("required")? == Some(true),
                    access: self.access(0o400)?,
                }
            }
            "ssh" => Mount::Ssh {
                id: self.0.remove("id").unwrap_or_else(|| "default".into()),
                target: target.unwrap_or_else(|| format!("/run/buildkit/ssh_agent.{}", place.ssh_mounts)),
                is_required: self.switch("required")? == Some(true),
                access: self.access(0o600)?,
            },
            _ => {
                return Err(format!("unsupported mount type \"{kind}\": must be bind, cache, tmpfs, secret or ssh"));
            }
        })
    }

    /// Takes `from=` and `source=`, and returns the source's absolute path.
    fn take_path(&mut self) -> String {
        self.0.remove("from");
        names::absolute("/", &self.0.remove("source").unwrap_or_default())
    }

    fn access(&mut self, default_mode: u32) -> Result<Access, String> {
        let mode = self.take("mode", |mode| u32::from_str_radix(mode, 8).ok().filter(|mode| *mode <= 0o7777))?;
        Ok(Access {
            uid: self.take("uid", |id| id.parse().ok())?.unwrap_or(0),
            gid: self.take("gid", |id| id.parse().ok())?.unwrap_or(0),
            mode: mode.unwrap_or(default_mode),
        })
    }

    fn switch(&mut self, key: &str) -> Result<Option<bool>, String> {
        self.take(key, |value| match value.to_ascii_lowercase().as_str() {
            "true" | "t" | "1" => Some(true),
            "false" | "f" | "0" => Some(false),
            _ => None,
        })
    }

    fn take<T>(&mut self, key: &str, parse: impl Fn(&str) -> Option<T>) -> Result<Option<T>, String> {
        let parsed = |value: String| parse(&value).ok_or_else(|| format!("\"{key}\" in --mount cannot be \"{value}\""));
        self.0.remove(key).map(parsed).transpose()
    }
}

const KEYS: [&str; 14] = [
    "type",
    "from",
    "source",
    "target",
    "readonly",
    "readwrite",
    "id",
    "sharing",
    "required",
    "size",
    "mode",
    "uid",
    "gid",
    "env",
];
