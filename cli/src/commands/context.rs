//! The `context` commands. Contexts are stored in the user's configuration file, not in a daemon.

use crate::args::context::{Context, Create, Inspect, Ls, Rm, Settings, Update};
use crate::config::{self, Config, StoredContext};
use crate::errors::{Error, Result};
use crate::host::{
    CONTEXT_VARIABLE, DEFAULT, DEFAULT_CONTEXT, Host, Proofs, VARIABLE, current_context, default_address,
};
use crate::inspect;
use crate::json::{Json, Object};
use crate::listing::Listing;
use crate::output::{line, note, out};

pub fn run(command: Context) -> Result<()> {
    match command {
        Context::Create(args) => create(&args),
        Context::Inspect(args) => inspect_all(&args),
        Context::Ls(args) => ls(&args),
        Context::Rm(args) => rm(&args),
        Context::Show(_) => line(&current_context()?),
        Context::Update(args) => update(&args),
        Context::Use(args) => choose(&args.name),
    }
}

fn create(args: &Create) -> Result<()> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "_.+-".contains(c);
    let is_name = args.name.len() > 1 && args.name.starts_with(|c: char| c.is_ascii_alphanumeric());
    if !is_name || !args.name.chars().all(is_allowed) || args.name == DEFAULT_CONTEXT {
        return Err(Error::Usage(format!(
            "invalid context name \"{}\"\n       allowed: two or more of a-z A-Z 0-9 _ . + -, beginning with a letter or digit, except \"{DEFAULT_CONTEXT}\"",
            args.name
        )));
    }
    let path = config::path()?;
    let mut config = Config::load(&path)?;
    if config.contexts.contains_key(&args.name) {
        return Err(Error::Conflict(format!(
            "context \"{}\" exists; change it with: rswarm context update",
            args.name
        )));
    }
    let (host, proofs) = host(&args.settings)?.unwrap_or_else(|| (DEFAULT.to_owned(), Proofs::default()));
    let context = StoredContext { host, proofs, description: args.settings.description.clone().unwrap_or_default() };
    config.contexts.insert(args.name.clone(), context);
    config.save(&path)?;
    line(&args.name)
}

/// Parses `--docker`, and returns the host and its TLS settings, or `None` without this flag.
fn host(args: &Settings) -> Result<Option<(String, Proofs)>> {
    let (mut host, mut proofs) = (None, Proofs::default());
    for setting in args.docker.iter().flat_map(|text| text.split(',')) {
        // Store an absolute path, because later commands may run in another folder.
        let file = |path: &str| {
            let whole = std::path::absolute(path);
            whole.map(Some).map_err(|error| Error::Usage(format!("invalid --docker \"{setting}\": {error}")))
        };
        match setting.split_once('=') {
            Some(("host", value)) => host = Some(value.to_owned()),
            Some(("ca", path)) => proofs.ca = file(path)?,
            Some(("cert", path)) => proofs.cert = file(path)?,
            Some(("key", path)) => proofs.key = file(path)?,
            Some(("skip-tls-verify", value @ ("true" | "false"))) => proofs.skips_verify = value == "true",
            _ => {
                return Err(Error::Usage(format!(
                    "invalid --docker \"{setting}\"\n       allowed: host=unix:///PATH, host=ssh://[USER@]HOST[:PORT], host=https://DOMAIN with an optional ca=FILE, or host=tcp://HOST[:PORT] with ca=FILE,cert=FILE,key=FILE"
                )));
            }
        }
    }
    match host {
        Some(host) => Host::parse(&host, &proofs).map(|_| Some((host, proofs))),
        None if proofs == Proofs::default() => Ok(None),
        None => Err(Error::Usage("--docker takes ca, cert and key together with host=tcp://HOST[:PORT]".into())),
    }
}

fn missing(name: &str) -> Error {
    Error::NotFound(format!("no context \"{name}\"\n       these exist: rswarm context ls"))
}

fn update(args: &Update) -> Result<()> {
    let path = config::path()?;
    let mut config = Config::load(&path)?;
    let host = host(&args.settings)?;
    let context = config.contexts.get_mut(&args.name).ok_or_else(|| missing(&args.name))?;
    if let Some((host, proofs)) = host {
        (context.host, context.proofs) = (host, proofs);
    }
    if let Some(description) = &args.settings.description {
        context.description.clone_from(description);
    }
    config.save(&path)?;
    line(&args.name)
}

fn choose(name: &str) -> Result<()> {
    let path = config::path()?;
    let mut config = Config::load(&path)?;
    if name != DEFAULT_CONTEXT && !config.contexts.contains_key(name) {
        return Err(missing(name));
    }
    config.current_context = if name == DEFAULT_CONTEXT { String::new() } else { name.to_owned() };
    config.save(&path)?;
    for variable in [VARIABLE, CONTEXT_VARIABLE] {
        if std::env::var_os(variable).is_some_and(|value| !value.is_empty()) {
            note(&format!("warning: {variable} is set and overrides this context: unset {variable}\n"));
        }
    }
    note(&format!("Current context is now \"{name}\"\n"));
    line(name)
}

fn rm(args: &Rm) -> Result<()> {
    let path = config::path()?;
    let mut config = Config::load(&path)?;
    let mut errors = Vec::new();
    for name in &args.names {
        if config.current_context == *name && !args.force {
            errors.push(Error::Conflict(format!("context \"{name}\" is in use; remove it with --force")));
        } else if config.contexts.remove(name).is_none() {
            errors.push(missing(name));
        } else {
            if config.current_context == *name {
                config.current_context.clear();
            }
            line(name)?;
        }
    }
    config.save(&path)?;
    Error::gather(errors)
}

/// Returns all contexts by name, starting with the default context.
fn all() -> Result<Vec<(String, StoredContext)>> {
    let description = format!("this machine's daemon, or {VARIABLE}");
    let context = StoredContext { host: default_address(), description, proofs: Proofs::default() };
    let first = (DEFAULT_CONTEXT.to_owned(), context);
    let stored = config::path().and_then(|path| Config::load(&path))?.contexts;
    Ok(std::iter::once(first).chain(stored).collect())
}

fn ls(args: &Ls) -> Result<()> {
    let current = current_context()?;
    let record = |(name, context): (String, StoredContext)| {
        let is_current = name == current;
        Object::new()
            .with("Name", &name)
            .with("NameAndCurrent", if is_current { format!("{name} *") } else { name.clone() })
            .with("Current", is_current)
            .with("Description", &context.description)
            .with("DockerEndpoint", &context.host)
            .with("Error", "")
    };
    let listing = Listing {
        headers: &[
            ("Name", "NAME"),
            ("NameAndCurrent", "NAME"),
            ("Current", "CURRENT"),
            ("Description", "DESCRIPTION"),
            ("DockerEndpoint", "DOCKER ENDPOINT"),
            ("Error", "ERROR"),
        ],
        table: "{{.NameAndCurrent}}\t{{.Description}}\t{{.DockerEndpoint}}",
        quiet: "Name",
        records: all()?.into_iter().map(record).collect(),
    };
    out(&listing.show(&args.list)?)
}

fn inspect_all(args: &Inspect) -> Result<()> {
    let names = if args.names.is_empty() { vec![current_context()?] } else { args.names.clone() };
    let all = all()?;
    let (mut found, mut errors) = (Vec::new(), Vec::new());
    for name in &names {
        match all.iter().find(|(other, _)| other == name) {
            Some((name, context)) => found.push(json(name, context)),
            None => errors.push(missing(name)),
        }
    }
    inspect::print(found, errors, args.format.as_deref())
}

fn json(name: &str, context: &StoredContext) -> Json {
    let metadata = Object::new().with("Description", &context.description);
    let endpoint = Object::new().with("Host", &context.host).with("SkipTLSVerify", false);
    Object::new()
        .with("Name", name)
        .with("Metadata", metadata)
        .with("Endpoints", Object::new().with("docker", endpoint))
        .into()
}
