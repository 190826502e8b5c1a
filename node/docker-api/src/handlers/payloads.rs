//! Handles `/secrets` and `/configs`.

use std::collections::BTreeMap;

use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD, URL_SAFE, URL_SAFE_NO_PAD};
use base64::{DecodeError, Engine as _};
use bollard_stubs::models::SecretSpec;
use http::StatusCode;
use rswarm_api::{Wire, pb};
use rswarm_types::PayloadId;
use rswarm_types::command::NewPayload;
use rswarm_types::payload::{Content, Payload, PayloadKind, PayloadSpec};
use rswarm_types::sort::CollectExt;

use crate::answer::{ApiError, Response, empty, json, ok};
use crate::docker_json::payload;
use crate::filters::parse_filters;
use crate::json::{Json, Object};
use crate::request::Request;
use crate::server::Engine;
use crate::specs::is_set;

const FILTERS: [&str; 4] = ["id", "name", "names", "label"];

async fn named(engine: &Engine, kind: PayloadKind, name: &str) -> Result<Payload, ApiError> {
    let wanted = pb::PayloadRef { kind: kind.to_pb(), name: name.to_owned() };
    let found = engine.daemon.read(wanted, |mut c, r| async move { c.get_payload(r).await }).await?;
    Ok(Wire::from_pb(found)?)
}

pub async fn list(engine: &Engine, asked: &Request, kind: PayloadKind) -> Result<Response, ApiError> {
    let filters = parse_filters(asked.option("filters"), &FILTERS)?;
    let wanted = pb::PayloadRef { kind: kind.to_pb(), name: String::new() };
    let list = engine.daemon.read(wanted, |mut c, r| async move { c.list_payloads(r).await }).await?;
    let all: Vec<Payload> = Wire::from_pb(list.payloads)?;
    let passes = |one: &&Payload| {
        filters.prefix("id", &one.id.to_string())
            && filters.prefix("name", &one.spec.name)
            && filters.any("names", |name| name == one.spec.name)
            && filters.labels("label", &one.spec.labels)
    };
    let mut shown = Vec::new();
    for one in all.iter().filter(passes) {
        // Docker's list of configs includes their content, but the daemon's list does not. Request each config
        // separately.
        let whole =
            if kind == PayloadKind::Config { named(engine, kind, &one.id.to_string()).await.ok() } else { None };
        shown.push(payload(whole.as_ref().unwrap_or(one)));
    }
    Ok(json(StatusCode::OK, &Json::List(shown)))
}

pub async fn inspect(engine: &Engine, kind: PayloadKind, name: &str) -> Result<Response, ApiError> {
    Ok(ok(payload(&named(engine, kind, name).await?)))
}

/// A secret or a config from a request. Both have the same fields, except for the driver, which only secrets have.
pub(crate) struct Given {
    pub spec: PayloadSpec,
    /// `None` if the request contains no content. An update then keeps the old content.
    pub content: Option<Content>,
}

/// Decodes any variant of Base64. Errors have the same text as Go's decoder.
fn decoded(data: &str) -> Result<Vec<u8>, ApiError> {
    let forms = [URL_SAFE, STANDARD_NO_PAD, URL_SAFE_NO_PAD];
    STANDARD.decode(data).or_else(|error| {
        let at = match error {
            DecodeError::InvalidByte(at, _) | DecodeError::InvalidLastSymbol(at, _) => at,
            DecodeError::InvalidLength(_) | DecodeError::InvalidPadding => data.len(),
        };
        let other = forms.iter().find_map(|form| form.decode(data).ok());
        other.ok_or_else(|| ApiError::invalid(format!("illegal base64 data at input byte {at}")))
    })
}

pub(crate) fn read(given: SecretSpec, kind: PayloadKind) -> Result<Given, ApiError> {
    let driver = given.driver.unwrap_or_default();
    if !driver.name.is_empty() || is_set(driver.options.as_ref()) {
        return Err(ApiError::not_yet("secret drivers (Driver) are not supported"));
    }
    let templating = given.templating.unwrap_or_default();
    if is_set(templating.options.as_ref()) {
        return Err(ApiError::not_yet("Templating.Options are not supported"));
    }
    let is_template = match templating.name.as_str() {
        "" => false,
        "golang" => true,
        other => return Err(ApiError::invalid(format!("invalid template driver \"{other}\": must be golang"))),
    };
    let bytes = decoded(&given.data.unwrap_or_default())?;
    let labels: BTreeMap<String, String> = given.labels.unwrap_or_default().into_iter().collect_tree();
    Ok(Given {
        spec: PayloadSpec { kind, name: given.name.unwrap_or_default(), labels },
        content: (!bytes.is_empty()).then(|| Content { bytes: bytes.into(), is_template }),
    })
}

pub async fn create(engine: &Engine, mut asked: Request, kind: PayloadKind) -> Result<Response, ApiError> {
    let Given { spec, content } = read(asked.object().await?, kind)?;
    let new = NewPayload { id: PayloadId::default(), spec, content: content.unwrap_or_default() }.to_pb();
    let made = engine.daemon.change(new, |mut c, r| async move { c.create_payload(r).await }).await?;
    let id: PayloadId = Wire::from_pb(made.id)?;
    Ok(json(StatusCode::CREATED, &Json::from(Object::new().with("ID", id.to_string()))))
}

/// Updates labels and content. New content creates a new version, which services follow. `docker stack deploy` may send
/// the same content again, which changes nothing.
pub async fn update(engine: &Engine, mut asked: Request, kind: PayloadKind, name: &str) -> Result<Response, ApiError> {
    let version = asked.object_version(&kind.to_string())?;
    let Given { spec, content } = read(asked.object().await?, kind)?;
    let found = named(engine, kind, name).await?;
    if !spec.name.is_empty() && spec.name != found.spec.name {
        return Err(ApiError::invalid("rpc error: code = InvalidArgument desc = only updates to Labels are allowed"));
    }
    let request = pb::UpdatePayloadRequest {
        payload: Some(pb::PayloadRef { kind: kind.to_pb(), name: found.id.to_string() }),
        version,
        // Docker's only command that sends new content for an object of a stack is `docker stack deploy`.
        is_deploy: spec.labels.contains_key(rswarm_types::spec::STACK_LABEL),
        labels: spec.labels,
        content: content.to_pb(),
    };
    engine.daemon.change(request, |mut c, r| async move { c.update_payload(r).await }).await?;
    Ok(empty(StatusCode::OK))
}

pub async fn remove(engine: &Engine, kind: PayloadKind, name: &str) -> Result<Response, ApiError> {
    let wanted = pb::PayloadRef { kind: kind.to_pb(), name: name.to_owned() };
    let removed = engine.daemon.change(wanted, |mut c, r| async move { c.remove_payload(r).await }).await;
    removed.map_err(|status| ApiError::from(status).into_invalid())?;
    Ok(empty(StatusCode::NO_CONTENT))
}
