//! Parses the config of an image, in Docker's and OCI's format.

use std::collections::BTreeMap;

use serde::Deserialize;

use crate::digest::Digest;
use crate::limits::LAYERS_MAX;

/// The image's defaults for its containers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ImageConfig {
    /// Operating system: `linux`.
    pub os: String,
    /// Processor architecture in Go's spelling, e.g. `amd64`.
    pub arch: String,
    /// Build time in RFC 3339 format, if known.
    pub created: Option<String>,
    /// Environment variables, each as `KEY=value`.
    pub env: Vec<String>,
    /// Program that runs with the arguments.
    pub entrypoint: Vec<String>,
    /// Default arguments.
    pub cmd: Vec<String>,
    /// Working directory; empty means `/`.
    pub workdir: String,
    /// User as `user[:group]`, with names or numbers; empty means root.
    pub user: String,
    /// Exposed ports, e.g. `80/tcp`, sorted.
    pub exposed_ports: Vec<String>,
    /// Paths that the image declares as volumes, sorted.
    pub volumes: Vec<String>,
    /// Name or number of the stop signal; `None` means SIGTERM.
    pub stop_signal: Option<String>,
    /// Health check, an extension of Docker to OCI's format.
    pub healthcheck: Option<ImageHealthcheck>,
    /// Labels of the image, not of its containers.
    pub labels: BTreeMap<String, String>,
}

/// A health check in Docker's format. Zero means the default value.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ImageHealthcheck {
    /// `[]` inherits, `["NONE"]` disables, `["CMD", …]` runs, `["CMD-SHELL", line]` runs in the shell.
    #[serde(deserialize_with = "null_is_default")]
    pub test: Vec<String>,
    /// Time between two checks, in nanoseconds.
    #[serde(rename = "Interval")]
    pub interval_ns: u64,
    /// Maximum duration of a check, in nanoseconds.
    #[serde(rename = "Timeout")]
    pub timeout_ns: u64,
    /// Time after the start during which failures do not count, in nanoseconds.
    #[serde(rename = "StartPeriod")]
    pub start_period_ns: u64,
    /// Time between two checks during the start period, in nanoseconds.
    #[serde(rename = "StartInterval")]
    pub start_interval_ns: u64,
    /// Number of consecutive failures after which the container is unhealthy.
    pub retries: u64,
}

/// Reasons to reject an image config.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The document is not valid JSON, or not an image config.
    #[error("the image config is not valid")]
    Json(#[from] serde_json::Error),
    /// The image has more layers than overlayfs supports.
    #[error("the image has {0} layers, but the maximum is {LAYERS_MAX}")]
    TooManyLayers(usize),
    /// The config and the manifest have different numbers of layers.
    #[error("the image config lists {diff_ids} layers, but the manifest lists {layers}")]
    LayerCount {
        /// Number of layers in the config.
        diff_ids: usize,
        /// Number of layers in the manifest.
        layers: usize,
    },
}

#[derive(Deserialize)]
struct Document {
    #[serde(default, deserialize_with = "null_is_default")]
    os: String,
    #[serde(default, deserialize_with = "null_is_default")]
    architecture: String,
    #[serde(default)]
    created: Option<String>,
    #[serde(default, deserialize_with = "null_is_default")]
    config: Runtime,
    rootfs: RootFs,
}

#[derive(Deserialize)]
struct RootFs {
    #[serde(default, deserialize_with = "null_is_default")]
    diff_ids: Vec<Digest>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Runtime {
    #[serde(deserialize_with = "null_is_default")]
    user: String,
    #[serde(deserialize_with = "null_is_default")]
    env: Vec<String>,
    #[serde(deserialize_with = "words")]
    cmd: Vec<String>,
    #[serde(deserialize_with = "words")]
    entrypoint: Vec<String>,
    #[serde(deserialize_with = "null_is_default")]
    working_dir: String,
    #[serde(deserialize_with = "null_is_default")]
    exposed_ports: BTreeMap<String, serde::de::IgnoredAny>,
    #[serde(deserialize_with = "null_is_default")]
    volumes: BTreeMap<String, serde::de::IgnoredAny>,
    stop_signal: Option<String>,
    healthcheck: Option<ImageHealthcheck>,
    #[serde(deserialize_with = "null_is_default")]
    labels: BTreeMap<String, String>,
}

/// Accepts `null` as an empty value, because Go programs write it for empty lists, maps and strings.
pub(crate) fn null_is_default<'de, D, T>(deserializer: D) -> Result<T, D::Error>
where
    D: serde::Deserializer<'de>,
    T: Default + Deserialize<'de>,
{
    Ok(Option::deserialize(deserializer)?.unwrap_or_default())
}

/// Accepts a string as a list with one element, as Docker does.
fn words<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<Vec<String>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum Words {
        One(String),
        Several(Vec<String>),
    }
    Ok(match Option::deserialize(deserializer)? {
        None => Vec::new(),
        Some(Words::One(word)) => vec![word],
        Some(Words::Several(words)) => words,
    })
}

/// Parses an image config. Returns the defaults for containers and the digest of each uncompressed layer, bottom first.
pub(crate) fn parse(json: &[u8]) -> Result<(ImageConfig, Vec<Digest>), ConfigError> {
    let document: Document = serde_json::from_slice(json)?;
    let diff_ids = document.rootfs.diff_ids;
    if diff_ids.len() > LAYERS_MAX {
        return Err(ConfigError::TooManyLayers(diff_ids.len()));
    }
    let run = document.config;
    let config = ImageConfig {
        os: document.os,
        arch: document.architecture,
        created: document.created.filter(|created| !created.is_empty()),
        env: run.env,
        entrypoint: run.entrypoint,
        cmd: run.cmd,
        workdir: run.working_dir,
        user: run.user,
        exposed_ports: run.exposed_ports.into_keys().collect(),
        volumes: run.volumes.into_keys().collect(),
        stop_signal: run.stop_signal.filter(|signal| !signal.is_empty()),
        healthcheck: run.healthcheck,
        labels: run.labels,
    };
    Ok((config, diff_ids))
}

/// Computes the chain id of each layer, bottom first, as OCI defines it. The same layer has different chain ids on top
/// of different layers.
pub(crate) fn chain_ids(diff_ids: &[Digest]) -> Vec<Digest> {
    let mut chains: Vec<Digest> = Vec::with_capacity(diff_ids.len());
    for diff_id in diff_ids {
        chains.push(match chains.last() {
            None => *diff_id,
            Some(below) => Digest::of(format!("{below} {diff_id}").as_bytes()),
        });
    }
    chains
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_docker_config_is_read_in_full() {
        let diff_id = Digest::of(b"layer");
        let json = format!(
            r#"{{"architecture":"amd64","os":"linux","created":"2026-01-02T03:04:05Z","history":[{{"empty_layer":true}}],
            "config":{{"User":"1000:1000","Env":["A=b"],"Cmd":["-v"],"Entrypoint":["/app"],"WorkingDir":"/srv","ExposedPorts":{{"80/tcp":{{}},"53/udp":{{}}}},
            "Volumes":{{"/data":{{}}}},"StopSignal":"SIGQUIT","Labels":{{"a":"b"}},
            "Healthcheck":{{"Test":["CMD-SHELL","true"],"Interval":30000000000,"Retries":3}}}},
            "rootfs":{{"type":"layers","diff_ids":["{diff_id}"]}}}}"#
        );
        let (config, diff_ids) = parse(json.as_bytes()).expect("parsed");
        assert_eq!(diff_ids, [diff_id]);
        assert_eq!((config.os.as_str(), config.arch.as_str(), config.user.as_str()), ("linux", "amd64", "1000:1000"));
        assert_eq!(config.exposed_ports, ["53/udp", "80/tcp"]);
        assert_eq!(config.volumes, ["/data"]);
        assert_eq!(
            (config.entrypoint, config.cmd, config.workdir),
            (vec!["/app".into()], vec!["-v".into()], "/srv".into())
        );
        assert_eq!(config.stop_signal.as_deref(), Some("SIGQUIT"));
        let check = config.healthcheck.expect("a health check");
        assert_eq!((check.interval_ns, check.retries, check.timeout_ns), (30_000_000_000, 3, 0));
    }

    #[test]
    fn go_nulls_are_empty() {
        let json = r#"{"architecture":"arm64","os":"linux","config":{"Env":null,"Cmd":null,"Entrypoint":null,"Volumes":null,"Labels":null,"User":"","StopSignal":""},"rootfs":{"diff_ids":null}}"#;
        let (config, diff_ids) = parse(json.as_bytes()).expect("parsed");
        assert_eq!(config, ImageConfig { os: "linux".into(), arch: "arm64".into(), ..ImageConfig::default() });
        assert!(diff_ids.is_empty());
        assert!(parse(br#"{"architecture":"arm64","os":"linux","config":null,"rootfs":{}}"#).is_ok());
        let (config, _) = parse(br#"{"config":{"Entrypoint":"/run"},"rootfs":{}}"#).expect("parsed");
        assert_eq!(config.entrypoint, ["/run"]);
    }

    #[test]
    fn a_document_without_layers_or_with_too_many_is_refused() {
        assert!(parse(b"{}").is_err());
        let ids = vec![format!("\"{}\"", Digest::of(b"")); 500].join(",");
        let error = parse(format!(r#"{{"rootfs":{{"diff_ids":[{ids}]}}}}"#).as_bytes()).expect_err("refused");
        assert_eq!(error.to_string(), "the image has 500 layers, but the maximum is 499");
    }

    #[test]
    fn chain_ids_follow_the_specification() {
        let (a, b) = (Digest::of(b"a"), Digest::of(b"b"));
        let chains = chain_ids(&[a, b, b]);
        assert_eq!(chains[0], a);
        assert_eq!(chains[1], Digest::of(format!("{a} {b}").as_bytes()));
        assert_ne!(chains[1], chains[2]);
    }
}
