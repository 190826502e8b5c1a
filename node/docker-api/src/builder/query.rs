//! Reads the options and credentials of `POST /build`.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::{URL_SAFE, URL_SAFE_NO_PAD};
use rswarm_api::pb;
use rswarm_api::pb::build_context::Source;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tonic::Status;

use super::frontend::{CONTEXT, Plan, invalid, number, set_limit};
use super::messages::Typed;
use crate::folded::field;
use crate::request::Request;

/// Values of `remote` for a context in the client's session, and for one that follows in another request.
const IN_SESSION: &str = "client-session";
pub const UPLOAD: &str = "upload-request";
const LIMITS: [&str; 7] = ["memory", "memswap", "cpushares", "cpuperiod", "cpuquota", "cpusetcpus", "cpusetmems"];

/// Reads the options. `rm` and `forcerm` have no effect, because steps leave no containers.
pub fn plan(asked: &Request) -> Result<Plan, Status> {
    let text = |key: &str| asked.option(key).to_owned();
    let unsupported = [
        ("squash", asked.is("squash")),
        ("securityopt", !asked.options("securityopt").is_empty()),
        ("isolation", !matches!(asked.option("isolation"), "" | "default")),
    ];
    if let Some((name, _)) = unsupported.iter().find(|(_, is_set)| *is_set) {
        return Err(Status::unimplemented(format!("rswarm: the build option {name} is not supported")));
    }
    let source = match asked.option("remote") {
        "" | UPLOAD | IN_SESSION => Source::Archive(CONTEXT.to_owned()),
        url => Source::Url(url.to_owned()),
    };
    // An argument without a value is not set.
    let args: BTreeMap<String, Option<String>> = json(asked, "buildargs")?;
    let network = text("networkmode");
    let request = pb::BuildRequest {
        context: Some(pb::BuildContext { source: Some(source) }),
        dockerfile_name: text("dockerfile"),
        target: text("target"),
        args: args.into_iter().filter_map(|(name, value)| Some((name, value?))).collect(),
        labels: json(asked, "labels")?,
        platform: text("platform"),
        tags: asked.options("t").iter().filter(|tag| !tag.is_empty()).cloned().collect(),
        no_cache: asked.is("nocache"),
        pull: asked.is("pull"),
        entitlements: (network == "host").then(|| "network.host".to_owned()).into_iter().collect(),
        network,
        extra_hosts: asked.options("extrahosts").iter().filter(|host| !host.is_empty()).cloned().collect(),
        limits: Some(limits(asked)?),
        ..Default::default()
    };
    let mut plan = Plan { request, ..Plan::default() };
    plan.import_images(json(asked, "cachefrom")?)?;
    let exporters = exporters(asked)?;
    plan.request.keeps_image = exporters.is_empty();
    plan.export(&exporters)?;
    if !plan.request.keeps_image {
        plan.request.tags.clear();
    }
    Ok(if asked.option("remote") == IN_SESSION { plan.with_local_context() } else { plan })
}

/// Parses an option in JSON. A missing option and `null` give the default.
fn json<T: DeserializeOwned + Default>(asked: &Request, key: &str) -> Result<T, Status> {
    match asked.option(key) {
        "" => Ok(T::default()),
        text => serde_json::from_str::<Option<T>>(text).map(Option::unwrap_or_default).map_err(|_| invalid(key, text)),
    }
}

fn limits(asked: &Request) -> Result<pb::BuildLimits, Status> {
    let ulimit = |given: &Value| {
        let number = |name| field(given, name).and_then(Value::as_i64);
        Some(format!("{}={}:{}", field(given, "Name")?.as_str()?, number("Soft")?, number("Hard")?))
    };
    let ulimits: Option<Vec<String>> = json::<Vec<Value>>(asked, "ulimits")?.iter().map(ulimit).collect();
    let mut limits = pb::BuildLimits {
        shm_size: number("shmsize", asked.option("shmsize"))?,
        cgroup_parent: asked.option("cgroupparent").to_owned(),
        ulimits: ulimits.ok_or_else(|| invalid("ulimits", asked.option("ulimits")))?,
        ..Default::default()
    };
    for key in LIMITS {
        set_limit(&mut limits, key, asked.option(key))?;
    }
    Ok(limits)
}

fn exporters(asked: &Request) -> Result<Vec<Typed>, Status> {
    let exporter = |given: &Value| {
        let attributes = field(given, "Attrs").filter(|attributes| !attributes.is_null()).cloned();
        let attributes = attributes.map_or(Some(BTreeMap::new()), |given| serde_json::from_value(given).ok())?;
        Some(Typed { kind: field(given, "Type")?.as_str()?.to_owned(), attributes })
    };
    let exporters: Option<Vec<Typed>> = json::<Vec<Value>>(asked, "outputs")?.iter().map(exporter).collect();
    exporters.ok_or_else(|| invalid("outputs", asked.option("outputs")))
}

/// Reads `X-Registry-Config`, and returns the credentials for each registry in the format of `X-Registry-Auth`. Like
/// Docker, ignores a header that is not valid.
pub fn credentials(header: &[u8]) -> BTreeMap<String, String> {
    let packed = String::from_utf8_lossy(header).trim().trim_end_matches('=').replace('+', "-").replace('/', "_");
    let json = URL_SAFE_NO_PAD.decode(packed).unwrap_or_default();
    let given: BTreeMap<String, Value> = serde_json::from_slice(&json).unwrap_or_default();
    let convert = |(address, fields): (String, Value)| {
        let address = address.trim_start_matches("https://").trim_start_matches("http://");
        let registry = match address.split_once('/').unwrap_or((address, "")) {
            // Docker's clients store the tokens of Docker's website next to the credentials for its registry.
            (_, path) if path.ends_with("-token") => return None,
            ("index.docker.io" | "registry-1.docker.io", _) => "docker.io",
            (host, _) => host,
        };
        // docker-py writes some names with capitals, and sends null for missing fields.
        let fields = fields.as_object()?.iter().filter(|(_, value)| value.is_string());
        let fields: Value = fields.map(|(name, value)| (name.to_ascii_lowercase(), value.clone())).collect();
        Some((registry.to_owned(), URL_SAFE.encode(fields.to_string())))
    };
    given.into_iter().filter_map(convert).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_found_by_the_name_of_their_registry() {
        let config = r#"{"https://index.docker.io/v1/":{"username":"a"},"https://index.docker.io/v1/access-token":{},
            "host:5000":{"Username":"b","email":null}}"#;
        let found = credentials(URL_SAFE.encode(config).as_bytes());
        let expected = [("docker.io", r#"{"username":"a"}"#), ("host:5000", r#"{"username":"b"}"#)];
        assert_eq!(found, expected.map(|(registry, json)| (registry.to_owned(), URL_SAFE.encode(json))).into());
        for nothing in ["", "e30=", "bnVsbA==", "?"] {
            assert!(credentials(nothing.as_bytes()).is_empty(), "{nothing}");
        }
    }
}
