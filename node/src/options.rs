//! Combines the daemon's settings: flags override the file, and the file overrides the defaults.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rswarm_build::CACHE_AGE_DEFAULT;
use rswarm_image::RegistryPolicy;
use rswarm_options::FileError;
use rswarm_runtime::DefaultCapabilities;
use rswarm_types::level::FLOOR;
use rswarm_types::limits::{CONTROL_PORT, FEATURE_LEVEL};
use rswarm_types::log;
pub use rswarm_types::machine::{CONFIG_FILE, DATA_DIR};
use rswarm_types::node::GenericResource;
use rswarm_types::parse::{format_duration, parse_bytes, parse_duration};
use rswarm_types::spec::LogDriver;

use crate::DaemonOptions;
use crate::address::{self, AddressError};
use crate::docker_listeners::{DockerListeners, DockerOptions, ListenersError};
use crate::remap::{Remap, RemapError};

/// Folder for sockets and namespaces.
pub const RUN_DIR: &str = "/run/rswarm";
/// Parent cgroup of all containers.
pub const CGROUP_PARENT: &str = "/rswarm";
/// Default lifetime of keys for encrypted networks.
pub const KEY_LIFE: Duration = Duration::from_secs(7 * 24 * 3_600);
/// Minimum lifetime of these keys. Shorter ones would be replaced before all nodes have received them.
const KEY_LIFE_MIN: Duration = Duration::from_secs(8);
/// Log levels that can be used without a target.
const LOG_LEVELS: [&str; 6] = ["error", "warn", "info", "debug", "trace", "off"];
/// Default group whose members may use the daemon's sockets, if it exists.
const GROUP: &str = "rswarm";

/// A flag or the configuration file is not valid.
#[derive(Debug, thiserror::Error)]
pub enum OptionsError {
    #[error(transparent)]
    File(#[from] FileError),
    /// The problem is in the file.
    #[error("{}: {}", path.display(), problem.to_string().replacen("--", "", 1))]
    InFile { path: PathBuf, problem: Box<OptionsError> },
    #[error("invalid --label \"{0}\": must be KEY=VALUE with a non-empty key")]
    Label(String),
    #[error("invalid --cgroup-parent \"{0}\": must be an absolute path without \"..\", e.g. /rswarm")]
    CgroupParent(String),
    #[error("invalid --insecure-registry \"{0}\": must be HOST[:PORT], or a network such as 10.0.0.0/8")]
    Registry(String),
    #[error("invalid --max-layer-size: {0}")]
    MaxLayerSize(String),
    #[error("invalid --build-cache-max-{0}: {1}")]
    BuildCache(&'static str, String),
    #[error(
        "invalid --runtime \"{0}\": must be \"embedded\", or an OCI runtime on PATH (runc, crun) or its absolute path"
    )]
    Runtime(String),
    #[error("invalid --compat-caps \"{0}\": must be docker, for its 14 default capabilities in place of 12")]
    CompatCaps(String),
    #[error("invalid --tunnel-key-life \"{text}\": {reason}")]
    TunnelKeyLife { text: String, reason: String },
    #[error("invalid --docker-socket \"{}\": must be an absolute path, e.g. /var/run/docker.sock", .0.display())]
    DockerSocket(PathBuf),
    #[error("invalid --group \"{0}\": this machine has no such group\n       make it with: groupadd --system {0}")]
    Group(String),
    #[error(transparent)]
    DockerListeners(#[from] ListenersError),
    #[error(transparent)]
    Remap(#[from] RemapError),
    #[error(transparent)]
    Address(AddressError),
    #[error("invalid --metrics-addr \"{0}\": must be IP:PORT, e.g. 10.1.0.5:9323, or :PORT for all addresses")]
    MetricsAddr(String),
    #[error(
        "invalid --feature-level {0}: this version works at levels {FLOOR} and {FEATURE_LEVEL}\n       remove the setting"
    )]
    FeatureLevel(u32),
    #[error("invalid --node-generic-resource {0}")]
    GenericResource(String),
    #[error("invalid --{field}: {problem}")]
    LogDriver { field: String, problem: String },
    #[error(
        "invalid --log-level \"{text}\": \"{word}\" is no level\n       allowed: {}, or a filter such as info,rswarm_raft=debug",
        LOG_LEVELS.join(", ")
    )]
    LogLevel { text: String, word: String },
}

/// The effective settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    pub data_dir: PathBuf,
    pub run_dir: PathBuf,
    pub insecure_registries: Vec<String>,
    /// Maximum size of an unpacked layer in bytes; `None` means the size of the disk.
    pub max_layer_size: Option<u64>,
    pub build_cache: BuildCacheLimits,
    pub cgroup_parent: String,
    /// Path of the container runtime; `None` means the embedded one.
    pub runtime: Option<PathBuf>,
    pub labels: BTreeMap<String, String>,
    pub default_capabilities: DefaultCapabilities,
    pub no_new_privileges: bool,
    pub userns_remap: Option<Remap>,
    pub tunnel_key_life: Duration,
    pub user_space_tunnels: bool,
    pub no_fast_path: bool,
    pub address_hook: Option<PathBuf>,
    /// Feature level that the node reports. A lower level than that of this version keeps a downgrade possible.
    pub feature_level: u32,
    /// Advertised address, as `IP|INTERFACE[:PORT]`.
    pub advertise_addr: Option<String>,
    /// Address for Prometheus.
    pub metrics_addr: Option<SocketAddr>,
    /// Additional addresses of the Docker API, besides the socket in `run_dir`.
    pub docker: DockerListeners,
    /// Group whose members may use the sockets like root.
    pub group: Option<u32>,
    pub log_level: String,
    pub log_driver: LogDriver,
    pub generic_resources: Vec<GenericResource>,
}

/// Limits of the build cache.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BuildCacheLimits {
    /// Size in bytes; `None` means a tenth of the disk.
    pub max_size: Option<u64>,
    pub max_age: Duration,
}

impl BuildCacheLimits {
    fn parse(size: Option<String>, age: Option<String>) -> Result<Self, OptionsError> {
        let size = size.map(|text| parse_bytes(&text)).transpose();
        let age = age.map(|text| parse_duration(&text)).transpose();
        Ok(Self {
            max_size: size.map_err(|error| OptionsError::BuildCache("size", error.to_string()))?.map(|size| size.0),
            max_age: age
                .map_err(|error| OptionsError::BuildCache("age", error.to_string()))?
                .unwrap_or(CACHE_AGE_DEFAULT),
        })
    }
}

impl Settings {
    /// Reads the configuration file, applies the flags, and validates the result.
    ///
    /// # Errors
    ///
    /// Returns the first invalid setting.
    pub fn load(options: DaemonOptions) -> Result<Self, OptionsError> {
        let path = options.config.clone().or_else(|| Some(CONFIG_FILE.into()).filter(|path: &PathBuf| path.exists()));
        let Some(path) = path else { return merge(options, DaemonOptions::default()) };
        let file = DaemonOptions::read(&path)?;
        let flags = options.clone();
        merge(options, file).map_err(|error| match merge(flags, DaemonOptions::default()) {
            Ok(_) => OptionsError::InFile { path, problem: Box::new(error) },
            Err(_) => error,
        })
    }
}

/// Parses the lifetime of keys, which must be at least [`KEY_LIFE_MIN`].
fn key_life(text: Option<&str>) -> Result<Duration, OptionsError> {
    let Some(text) = text else { return Ok(KEY_LIFE) };
    let wrong = |reason: String| OptionsError::TunnelKeyLife { text: text.to_owned(), reason };
    let life = parse_duration(text).map_err(|e| wrong(e.to_string()))?;
    match life >= KEY_LIFE_MIN {
        true => Ok(life),
        false => Err(wrong(format!("must be at least {}", format_duration(KEY_LIFE_MIN)))),
    }
}

fn merge(options: DaemonOptions, file: DaemonOptions) -> Result<Settings, OptionsError> {
    let mut registries = file.insecure_registry;
    registries.extend(options.insecure_registry);
    if let Some(wrong) = registries.iter().find(|registry| !RegistryPolicy::is_valid_insecure(registry)) {
        return Err(OptionsError::Registry(wrong.clone()));
    }
    let max_layer_size = options.max_layer_size.or(file.max_layer_size).map(|text| parse_bytes(&text)).transpose();
    let max_layer_size = max_layer_size.map_err(|e| OptionsError::MaxLayerSize(e.to_string()))?.map(|size| size.0);
    let mut labels = BTreeMap::new();
    for text in file.label.iter().chain(&options.label) {
        let (key, value) = text.split_once('=').unwrap_or((text, ""));
        if key.is_empty() {
            return Err(OptionsError::Label(text.clone()));
        }
        labels.insert(key.to_owned(), value.to_owned());
    }
    let cgroup_parent = options.cgroup_parent.or(file.cgroup_parent).unwrap_or_else(|| CGROUP_PARENT.into());
    if !cgroup_parent.starts_with('/') || cgroup_parent.split('/').any(|p| p == "..") || cgroup_parent == "/" {
        return Err(OptionsError::CgroupParent(cgroup_parent));
    }
    let log_level = options.log_level.or(file.log_level).unwrap_or_else(|| "info".into());
    check_log_level(&log_level)?;
    let mut generic = file.node_generic_resource;
    generic.extend(options.node_generic_resource);
    let log_driver = log_driver(options.log_driver.or(file.log_driver), file.log_opts, &options.log_opt)?;
    let default_capabilities = match options.compat_caps.or(file.compat_caps).as_deref() {
        None => DefaultCapabilities::Own,
        Some("docker") => DefaultCapabilities::Docker,
        Some(other) => return Err(OptionsError::CompatCaps(other.to_owned())),
    };
    let feature_level = options.feature_level.or(file.feature_level).unwrap_or(FEATURE_LEVEL);
    if !(FLOOR..=FEATURE_LEVEL).contains(&feature_level) {
        return Err(OptionsError::FeatureLevel(feature_level));
    }
    let advertise_addr = options.advertise_addr.or(file.advertise_addr).filter(|text| !text.is_empty());
    if let Some(error) = advertise_addr.as_deref().and_then(|text| address::advertise(text, CONTROL_PORT, &[]).err())
        && matches!(error, AddressError::Form { .. } | AddressError::Wildcard { .. })
    {
        return Err(OptionsError::Address(error));
    }
    let metrics_addr = options.metrics_addr.or(file.metrics_addr).filter(|text| !text.is_empty());
    let parse = |text: String| rswarm_metrics::parse_address(&text).ok_or(OptionsError::MetricsAddr(text));
    let metrics_addr = metrics_addr.map(parse).transpose()?;
    let mut docker_sockets = [file.docker_socket, options.docker_socket].concat();
    if let Some(wrong) = docker_sockets.iter().find(|path| !path.is_absolute()) {
        return Err(OptionsError::DockerSocket(wrong.clone()));
    }
    let group = socket_group(options.group.or(file.group))?;
    let docker = DockerOptions {
        hosts: [file.host, options.host].concat(),
        tls_verify: options.tlsverify.or(file.tlsverify),
        tls_ca_cert: options.tlscacert.or(file.tlscacert),
        tls_cert: options.tlscert.or(file.tlscert),
        tls_key: options.tlskey.or(file.tlskey),
    };
    let mut docker = docker.listeners()?;
    docker_sockets.append(&mut docker.sockets);
    docker.sockets = docker_sockets;
    let tunnel_key_life = key_life(options.tunnel_key_life.or(file.tunnel_key_life).as_deref())?;
    let userns_remap = Remap::parse(&options.userns_remap.or(file.userns_remap).unwrap_or_default())?;
    userns_remap.iter().try_for_each(Remap::check)?;
    Ok(Settings {
        userns_remap,
        tunnel_key_life,
        user_space_tunnels: options.user_space_tunnels.or(file.user_space_tunnels).unwrap_or(false),
        address_hook: options.address_hook.or(file.address_hook),
        no_fast_path: options.no_fast_path.or(file.no_fast_path).unwrap_or(false),
        data_dir: options.data_dir.or(file.data_dir).unwrap_or_else(|| DATA_DIR.into()),
        run_dir: options.run_dir.or(file.run_dir).unwrap_or_else(|| RUN_DIR.into()),
        insecure_registries: registries,
        max_layer_size,
        build_cache: BuildCacheLimits::parse(
            options.build_cache_max_size.or(file.build_cache_max_size),
            options.build_cache_max_age.or(file.build_cache_max_age),
        )?,
        cgroup_parent: cgroup_parent.trim_end_matches('/').to_owned(),
        runtime: options.runtime.or(file.runtime).map(|r| find_runtime(&r)).transpose()?.flatten(),
        labels,
        default_capabilities,
        no_new_privileges: options.no_new_privileges.or(file.no_new_privileges).unwrap_or(false),
        feature_level,
        advertise_addr,
        metrics_addr,
        docker,
        group,
        log_level,
        log_driver,
        generic_resources: GenericResource::parse_all(&generic).map_err(OptionsError::GenericResource)?,
    })
}

/// The first problem in a configuration file.
#[derive(Debug, thiserror::Error)]
pub enum ConfigProblem {
    /// A key is unknown or set twice, or its value has the wrong type.
    #[error("{0}")]
    Key(String),
    #[error("{0}")]
    Value(String),
}

/// Checks the content of a configuration file.
///
/// # Errors
///
/// See [`ConfigProblem`].
pub fn check_config(text: &str) -> Result<(), ConfigProblem> {
    let file = DaemonOptions::parse(text).map_err(|(_, reason)| ConfigProblem::Key(reason))?;
    let merged = merge(DaemonOptions::default(), file);
    merged.map(drop).map_err(|error| ConfigProblem::Value(error.to_string().replacen("--", "", 1)))
}

/// Returns the id of the given group, or of [`GROUP`].
fn socket_group(name: Option<String>) -> Result<Option<u32>, OptionsError> {
    let number = |name: &str| nix::unistd::Group::from_name(name).ok().flatten().map(|group| group.gid.as_raw());
    match name {
        None => Ok(number(GROUP)),
        Some(name) if name.is_empty() => Ok(None),
        Some(name) => number(&name).or_else(|| name.parse().ok()).map(Some).ok_or(OptionsError::Group(name)),
    }
}

fn log_driver(
    name: Option<String>,
    mut options: BTreeMap<String, String>,
    flags: &[String],
) -> Result<LogDriver, OptionsError> {
    for text in flags {
        let wrong = || {
            let problem = format!("\"{text}\"; must be KEY=VALUE");
            OptionsError::LogDriver { field: "log-opt".into(), problem }
        };
        let (key, value) = text.split_once('=').ok_or_else(wrong)?;
        options.insert(key.to_owned(), value.to_owned());
    }
    let driver = LogDriver { name: name.unwrap_or_else(|| log::DEFAULT_DRIVER.to_owned()), options };
    match log::problems(&driver).into_iter().next() {
        Some((field, problem)) => Err(OptionsError::LogDriver { field: field.to_owned(), problem }),
        None => Ok(driver),
    }
}

/// Validates the log level. A filter would take an unknown word as a target name, and then log nothing else.
fn check_log_level(text: &str) -> Result<(), OptionsError> {
    let is_known = |word: &str| word.contains('=') || LOG_LEVELS.iter().any(|level| level.eq_ignore_ascii_case(word));
    match text.split(',').map(str::trim).find(|word| !is_known(word)) {
        Some(word) => Err(OptionsError::LogLevel { text: text.to_owned(), word: word.to_owned() }),
        None => Ok(()),
    }
}

fn find_runtime(name: &str) -> Result<Option<PathBuf>, OptionsError> {
    if name == "embedded" {
        return Ok(None);
    }
    let wrong = || OptionsError::Runtime(name.to_owned());
    if name.starts_with('/') {
        return if Path::new(name).is_file() { Ok(Some(name.into())) } else { Err(wrong()) };
    }
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).map(|dir| dir.join(name)).find(|p| p.is_file()).map(Some).ok_or_else(wrong)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(text: &str) -> Result<DaemonOptions, String> {
        DaemonOptions::parse(text).map_err(|(line, reason)| format!("{line}: {reason}"))
    }

    #[test]
    fn flags_win_over_the_file_and_lists_add_up() {
        let parsed = file("data-dir = \"/a\"\ninsecure-registries = [\"one:5000\"]\nmax-layer-size = \"20g\"\nlabels = [\"a=1\", \"b=2\"]")
            .expect("valid");
        let options = DaemonOptions {
            data_dir: Some("/b".into()),
            insecure_registry: vec!["two".into()],
            label: vec!["b=3".into()],
            ..DaemonOptions::default()
        };
        let settings = merge(options, parsed).expect("valid");
        assert_eq!(settings.data_dir, Path::new("/b"));
        assert_eq!(settings.insecure_registries, ["one:5000", "two"]);
        assert_eq!(settings.max_layer_size, Some(20 << 30));
        assert_eq!(settings.labels["b"], "3");
        assert_eq!(settings.run_dir, Path::new(RUN_DIR));
    }

    #[test]
    fn an_invalid_value_in_the_config_file_names_the_file() {
        let dir = tempfile::tempdir().expect("a folder");
        let path = dir.path().join("config.toml");
        std::fs::write(&path, "log-level = \"loud\"\n").expect("written");
        let load = |options| Settings::load(options).expect_err("wrong").to_string();
        let options = DaemonOptions { config: Some(path.clone()), ..DaemonOptions::default() };
        let begin = format!("{}: invalid log-level \"loud\"", path.display());
        assert!(load(options.clone()).starts_with(&begin));
        let flag = load(DaemonOptions { label: vec!["=1".into()], ..options });
        assert!(flag.starts_with("invalid --label \"=1\""), "{flag}");
    }

    #[test]
    fn the_socket_group_must_exist() {
        let group = |name: &str| {
            merge(DaemonOptions { group: Some(name.into()), ..DaemonOptions::default() }, DaemonOptions::default())
                .map(|settings| settings.group)
                .map_err(|error| error.to_string())
        };
        assert_eq!(group("root"), Ok(Some(0)));
        assert_eq!(group("4711"), Ok(Some(4711)));
        assert_eq!(group(""), Ok(None));
        let error = group("no-such-group").expect_err("none");
        assert!(error.contains("--group \"no-such-group\"") && error.contains("groupadd"), "{error}");
    }

    #[test]
    fn wrong_values_are_refused_by_name() {
        let with = |change: fn(&mut DaemonOptions)| {
            let mut options = DaemonOptions::default();
            change(&mut options);
            merge(options, DaemonOptions::default()).expect_err("wrong").to_string()
        };
        assert!(with(|o| o.cgroup_parent = Some("x".into())).contains("--cgroup-parent \"x\""));
        assert!(with(|o| o.insecure_registry = vec!["http://x".into()]).contains("--insecure-registry"));
        assert!(with(|o| o.insecure_registry = vec!["10.0.0.0/99".into()]).contains("10.0.0.0/99"));
        assert!(with(|o| o.max_layer_size = Some("much".into())).contains("--max-layer-size"));
        assert!(with(|o| o.runtime = Some("no-such-runtime".into())).contains("--runtime"));
        let below = with(|o| o.feature_level = Some(FLOOR - 1));
        assert!(below.ends_with("remove the setting"), "{below}");
        assert!(with(|o| o.feature_level = Some(99)).contains("--feature-level 99"));
        assert!(with(|o| o.label = vec!["=1".into()]).contains("--label"));
        assert!(with(|o| o.advertise_addr = Some("eth0:x".into())).contains("--advertise-addr \"eth0:x\""));
        assert!(with(|o| o.metrics_addr = Some("9323".into())).contains("--metrics-addr \"9323\": must be IP:PORT"));
        assert!(with(|o| o.docker_socket = vec!["docker.sock".into()]).contains("--docker-socket \"docker.sock\""));
        assert!(with(|o| o.compat_caps = Some("podman".into())).contains("--compat-caps \"podman\""));
        assert!(
            with(|o| o.tunnel_key_life = Some("1s".into())).contains("--tunnel-key-life \"1s\": must be at least 8s")
        );
        assert!(with(|o| o.tunnel_key_life = Some("soon".into())).contains("--tunnel-key-life \"soon\""));
        for (level, word) in [("loud", "loud"), ("info,loud", "loud"), ("", ""), ("4", "4"), ("debug,", "")] {
            let error =
                merge(DaemonOptions { log_level: Some(level.into()), ..Default::default() }, DaemonOptions::default());
            let text = error.expect_err(level).to_string();
            assert!(text.contains(&format!("invalid --log-level \"{level}\": \"{word}\" is no level")), "{text}");
            assert!(text.contains("error, warn, info, debug, trace, off, or a filter"), "{text}");
        }
    }

    #[test]
    fn log_levels_and_filters_are_accepted() {
        for level in ["error", "WARN", "off", "info,rswarm_raft=debug", "rswarm_raft[span]=trace", "info, h2=off"] {
            let options = DaemonOptions { log_level: Some(level.into()), ..Default::default() };
            assert_eq!(merge(options, DaemonOptions::default()).expect(level).log_level, level);
        }
    }

    #[test]
    fn default_container_privileges_are_set_by_flag_or_file() {
        let set = |options, text| {
            let settings = merge(options, file(text).expect("valid")).expect("valid");
            (settings.default_capabilities, settings.no_new_privileges)
        };
        assert_eq!(set(DaemonOptions::default(), ""), (DefaultCapabilities::Own, false));
        let text = "compat-caps = \"docker\"\nno-new-privileges = true";
        assert_eq!(set(DaemonOptions::default(), text), (DefaultCapabilities::Docker, true));
        let options = DaemonOptions { no_new_privileges: Some(false), ..DaemonOptions::default() };
        assert_eq!(set(options, text), (DefaultCapabilities::Docker, false), "the flag wins");
        let options = DaemonOptions { compat_caps: Some("docker".into()), ..DaemonOptions::default() };
        assert_eq!(set(options, "").0, DefaultCapabilities::Docker);
    }
}
