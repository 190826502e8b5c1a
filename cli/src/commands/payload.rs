//! The `secret` and `config` commands.

use std::collections::BTreeMap;
use std::io::Read;
use std::path::Path;

use rswarm_api::{Wire, pb};
use rswarm_types::PayloadId;
use rswarm_types::command::NewPayload;
use rswarm_types::payload::{Content, Payload, PayloadKind, PayloadSpec};
use rswarm_types::spec::OnUpdate;
use rswarm_types::validate;

use super::services;
use crate::args::payload::{Config, Create, Inspect, Ls, Rm, Secret, Update};
use crate::client::{Client, retry_stale};
use crate::errors::{Error, Result};
use crate::filter::Filters;
use crate::output::{line, out};
use crate::specs::Problems;
use crate::view::ServiceView;
use crate::wait::{Awaited, converge};
use crate::{docker_json, inspect, render};

pub async fn secret(client: &Client, command: Secret) -> Result<()> {
    let kind = PayloadKind::Secret;
    match command {
        Secret::Create(args) => create(client, kind, args).await,
        Secret::Ls(args) => ls(client, kind, args).await,
        Secret::Inspect(args) => inspect(client, kind, args).await,
        Secret::Update(args) => update(client, kind, args).await,
        Secret::Rm(args) => rm(client, kind, args).await,
    }
}

pub async fn config(client: &Client, command: Config) -> Result<()> {
    let kind = PayloadKind::Config;
    match command {
        Config::Create(args) => create(client, kind, args).await,
        Config::Ls(args) => ls(client, kind, args).await,
        Config::Inspect(args) => inspect(client, kind, args).await,
        Config::Update(args) => update(client, kind, args).await,
        Config::Rm(args) => rm(client, kind, args).await,
    }
}

/// Reads the content of a secret or config. Stops one byte after the limit, which is enough to see that the content is
/// too large.
fn read(kind: PayloadKind, path: &Path) -> Result<Vec<u8>> {
    let max = kind.bytes_max();
    let limit = max as u64 + 1;
    let mut bytes = Vec::new();
    let read = if path.as_os_str() == "-" {
        std::io::stdin().lock().take(limit).read_to_end(&mut bytes)
    } else {
        std::fs::File::open(path).and_then(|file| file.take(limit).read_to_end(&mut bytes))
    };
    let shown = path.display();
    read.map_err(|error| {
        let allowed = match error.kind() {
            std::io::ErrorKind::NotFound => "\n       allowed: a file, or - for what comes through a pipe",
            _ => "",
        };
        Error::Failed(format!("\"{shown}\" cannot be read: {error}{allowed}"))
    })?;
    if bytes.len() > max {
        return Err(Error::Usage(format!("\"{shown}\" is too large for a {kind}\n       allowed: up to {max} bytes")));
    }
    Ok(bytes)
}

/// Returns whether this driver treats the content as a template.
fn is_template(driver: &str) -> Result<bool> {
    match driver {
        "golang" => Ok(true),
        "" => Ok(false),
        _ => Err(Error::Usage(format!("invalid --template-driver \"{driver}\": must be golang"))),
    }
}

async fn create(client: &Client, kind: PayloadKind, args: Create) -> Result<()> {
    args.later.refuse()?;
    let mut problems = Problems::default();
    let labels = problems.labels("--label", &args.label);
    let spec = PayloadSpec { kind, name: args.name, labels };
    let is_template = is_template(args.template_driver.as_deref().unwrap_or_default())?;
    let content = Content { bytes: read(kind, &args.file)?.into(), is_template };
    problems.broken(validate::payload(&spec, &content));
    problems.finish()?;
    let new = NewPayload { id: PayloadId::default(), spec, content }.to_pb();
    let made = client.change(new, async |mut c, r| c.create_payload(r).await).await?;
    let id: PayloadId = Wire::from_pb(made.id)?;
    line(&id.to_string())
}

/// Returns a secret or config. Configs include their latest content.
pub async fn named(client: &Client, kind: PayloadKind, name: &str) -> Result<Payload> {
    let wanted = pb::PayloadRef { kind: kind.to_pb(), name: name.to_owned() };
    Ok(Wire::from_pb(client.read(wanted, async |mut c, r| c.get_payload(r).await).await?)?)
}

async fn ls(client: &Client, kind: PayloadKind, args: Ls) -> Result<()> {
    let filters = Filters::parse(&args.filter, &render::payload::FILTERS)?;
    let wanted = pb::PayloadRef { kind: kind.to_pb(), name: String::new() };
    let list = client.read(wanted, async |mut c, r| c.list_payloads(r).await).await?;
    let all: Vec<Payload> = Wire::from_pb(list.payloads)?;
    out(&render::payload::listing(kind, all, &filters, crate::human::now()).show(&args.list)?)
}

async fn inspect(client: &Client, kind: PayloadKind, args: Inspect) -> Result<()> {
    let (mut found, mut missing) = (Vec::new(), Vec::new());
    for name in &args.names {
        match named(client, kind, name).await {
            Ok(payload) => found.push(payload),
            Err(error) => missing.push(error),
        }
    }
    if args.inspect.pretty {
        out(&found.iter().map(render::payload::text).collect::<Vec<_>>().join("\n"))?;
        return Error::gather(missing);
    }
    inspect::print(found.iter().map(docker_json::payload).collect(), missing, args.inspect.format.as_deref())
}

async fn update(client: &Client, kind: PayloadKind, args: Update) -> Result<()> {
    let mut problems = Problems::default();
    let added: BTreeMap<String, String> = problems.labels("--label-add", &args.label_add);
    let driver = args.template_driver.as_deref().map(is_template).transpose()?;
    let bytes = args.file.as_deref().map(|path| read(kind, path)).transpose()?;
    if bytes.is_none() && driver.is_some() {
        problems.say("--template-driver goes with a new version: name a FILE");
    }
    if bytes.is_none() && added.is_empty() && args.label_rm.is_empty() {
        problems.say("nothing to change: name a FILE, --label-add or --label-rm");
    }
    problems.finish()?;
    let updated = retry_stale(async || {
        let known = named(client, kind, &args.name).await?;
        let mut labels = known.spec.labels.clone();
        labels.retain(|key, _| !args.label_rm.contains(key));
        labels.extend(added.clone());
        let was_template = known.versions.last().is_some_and(|version| version.content.is_template);
        let is_template = driver.unwrap_or(was_template);
        let content = bytes.as_ref().map(|bytes| Content { bytes: bytes.as_slice().into(), is_template });
        let request = pb::UpdatePayloadRequest {
            payload: Some(pb::PayloadRef { kind: kind.to_pb(), name: known.id.to_string() }),
            version: known.meta.version,
            labels,
            content: content.to_pb(),
            is_deploy: false,
        };
        client.change(request, async |mut c, r| c.update_payload(r).await).await
    })
    .await?;
    line(&args.name)?;
    let payload: Payload = Wire::from_pb(updated)?;
    if args.wait.detach || bytes.is_none() {
        return Ok(());
    }
    let services = services(client).await?;
    let following: Vec<Awaited> = services.iter().filter_map(|view| following(view, &payload)).collect();
    if following.is_empty() {
        return Ok(());
    }
    converge(client, &following, &args.wait).await
}

/// Returns what to wait for if the service follows new versions of this secret or config, and `None` if it does not.
fn following(view: &ServiceView, payload: &Payload) -> Option<Awaited> {
    let service = &view.service;
    let mut files = service.spec.task.container.files.iter();
    let file = files.find(|file| file.id == payload.id && file.on_update != OnUpdate::Keep)?;
    // If the service does not use the latest version, somebody has changed it since, for example with a rollback. With
    // version 0, the wait reports such a later change.
    let version = if file.version == payload.latest() { service.meta.version } else { 0 };
    Some(Awaited { id: service.id.to_string(), name: service.spec.name.clone(), version: Some(version) })
}

async fn rm(client: &Client, kind: PayloadKind, args: Rm) -> Result<()> {
    let mut failed = Vec::new();
    for name in &args.names {
        let wanted = pb::PayloadRef { kind: kind.to_pb(), name: name.clone() };
        match client.change(wanted, async |mut c, r| c.remove_payload(r).await).await {
            Ok(_) => line(name)?,
            Err(error) => failed.push(error),
        }
    }
    Error::gather(failed)
}
