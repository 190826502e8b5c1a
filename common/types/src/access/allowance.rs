//! Allowances: what `rswarm stack allow` lets the deployers of a stack use in addition to the defaults.

use std::collections::BTreeMap;
use std::fmt;

use super::quota::Resource;
use crate::device::Device;
use crate::edge::{domain, rule};
use crate::limits::{NAME_LENGTH_MAX, PAYLOAD_NAME_LENGTH_MAX};
use crate::log;
use crate::parse::ImageName;
use crate::parse::csv::split_csv;
use crate::parse::mount::driver_name;
use crate::parse::ulimit::ULIMIT_NAMES;
use crate::spec::firewall::Destination;
use crate::spec::{Clients, PortRange};
use crate::units::TimestampMs;
use crate::validate::{self, CAPABILITIES};

/// The flags of `rswarm stack allow`, without dashes.
pub const KINDS: [&str; 23] = [
    "bind",
    "cap",
    "config",
    "data-from",
    "default-cpus",
    "default-memory",
    "device",
    "domain",
    "egress",
    "image",
    "log-driver",
    "managers",
    "max-cpus",
    "max-memory",
    "network",
    "port",
    "port-allow",
    "priority",
    "secret",
    "security-opt",
    "sysctl",
    "ulimit",
    "volume",
];
/// Maximum size of a value. It is the kernel's limit for paths and for the options of a mount.
const VALUE_BYTES_MAX: usize = 4096;
/// Templates whose result a deployer cannot choose.
const FIXED_TEMPLATES: [&str; 7] =
    [".Node.Hostname", ".Node.ID", ".Service.ID", ".Service.Name", ".Task.ID", ".Task.Name", ".Task.Slot"];
/// Folders with the host's programs, settings, keys, sockets or devices.
const SYSTEM_FOLDERS: [&str; 16] = [
    "/bin",
    "/boot",
    "/dev",
    "/etc",
    "/home",
    "/lib",
    "/lib64",
    "/proc",
    "/root",
    "/run",
    "/sbin",
    "/sys",
    "/usr",
    "/var/lib",
    "/var/run",
    "/var/spool",
];
/// Paths in [`SYSTEM_FOLDERS`] that give no control over the host if they are read-only.
const PUBLIC_PATHS: [&str; 5] =
    ["/etc/localtime", "/etc/ssl/certs", "/etc/timezone", "/run/rswarm/docker-read.sock", "/usr/share/zoneinfo"];
/// Capabilities beyond the defaults that give no control over the host.
const MILD_CAPABILITIES: [&str; 7] =
    ["AUDIT_WRITE", "IPC_LOCK", "IPC_OWNER", "LEASE", "NET_ADMIN", "NET_BROADCAST", "SYS_NICE"];
/// Devices that give no access to the host's disks or memory.
const MILD_DEVICES: [&str; 4] = ["/dev/dri", "/dev/fuse", "/dev/net/tun", "/dev/snd"];

/// Security options that give access to the host. Those that end with `=` take a value.
const HOST_OPTIONS: [&str; 11] = [
    "annotation=",
    "cgroup-parent=",
    "cgroupns=host",
    "device-cgroup-rule=",
    "ipc=host",
    "network=host",
    "oom-kill-disable",
    "pid=host",
    "privileged",
    "systempaths=unconfined",
    "uts=host",
];

fn is_host_option(text: &str) -> bool {
    HOST_OPTIONS.iter().any(|known| *known == text || known.ends_with('=') && text.starts_with(known))
}

/// Everything that an admin has allowed for one stack or [pattern](super::scope). It outlives the stacks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Allowance {
    pub stack: String,
    pub allowed: Vec<Allowed>,
    /// Oldest first. Since level 8.
    pub keys: Vec<StackKey>,
}

/// An age key with which the managers decrypt a stack's SOPS files.
#[derive(Clone, Default, PartialEq, Eq, Hash)]
pub struct StackKey {
    /// The public key, `age1…`.
    pub recipient: String,
    /// The private key. The API never returns it.
    pub identity: String,
    /// Wall time.
    pub created_at: TimestampMs,
}

impl fmt::Debug for StackKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.recipient)
    }
}

/// One thing that `rswarm stack allow` adds. [`Allowed::parse`] normalises the values, so equal things compare equal.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Allowed {
    /// A host name, or a wildcard for the names one level below a domain.
    Domain(String),
    Ports(PortRange),
    /// A named volume with exactly this driver and these options. An empty driver means `local`.
    Volume {
        name: String,
        driver: String,
        options: BTreeMap<String, String>,
    },
    /// Exactly this path of the nodes.
    Bind {
        path: String,
        is_read_only: bool,
    },
    /// A name in upper case without `CAP_`, or `ALL`.
    Capability(String),
    /// A path, a CDI device, a CDI class, or a kind of generic resource.
    Device(String),
    Sysctl(String),
    /// `seccomp=unconfined`, `apparmor=PROFILE`, `userns=host`, `oom-score-adj=LOWEST`, or one of `HOST_OPTIONS`.
    SecurityOption(String),
    Ulimit(String),
    /// Name of an overlay network.
    Network(String),
    Secret(String),
    Config(String),
    LogDriver(String),
    /// A repository, or the start of repositories' names if it ends with `/`, `-` or `_`.
    Image(String),
    /// Tasks may run on managers.
    Managers,
    /// Lists of published ports may admit these clients, although the cluster's default does not.
    PortClients(Clients),
    HighPriority,
    /// The quota for all stacks of the scope together. Since level 8, like the kinds below.
    Max(Resource, u64),
    /// The limit for tasks that have none.
    DefaultLimit(Resource, u64),
    /// With such entries, the stack's tasks reach nothing else outside their networks.
    Egress(Destination),
    /// Deploys may copy the data of this stack.
    DataFrom(String),
}

impl Allowed {
    /// Reads a flag of `rswarm stack allow`. It accepts everything that [`Self::kind`] and [`Self::value`] return.
    ///
    /// # Errors
    /// Returns a message with the flag and the allowed values.
    pub fn parse(kind: &str, value: &str) -> Result<Self, String> {
        if value.len() > VALUE_BYTES_MAX || value.contains(char::is_control) {
            return Err(format!(
                "invalid --{kind}: must be at most {VALUE_BYTES_MAX} bytes without control characters"
            ));
        }
        let named = |max: usize| is_name(value, max).then(|| value.to_owned());
        let amount =
            |of: Resource, new: fn(Resource, u64) -> Self| (of.parse(value).map(|it| new(of, it)), of.format());
        let (parsed, allowed) = match kind {
            "egress" => return value.parse().map(Self::Egress).map_err(|error| format!("invalid --egress {error}")),
            "data-from" => {
                (validate::stack_name(value).is_none().then(|| Self::DataFrom(value.into())), "the name of a stack")
            }
            "max-memory" => amount(Resource::Memory, Self::Max),
            "max-cpus" => amount(Resource::Cpus, Self::Max),
            "default-memory" => amount(Resource::Memory, Self::DefaultLimit),
            "default-cpus" => amount(Resource::Cpus, Self::DefaultLimit),
            "domain" => {
                (domain::check_name(value).ok().map(Self::Domain), "a name, or a wildcard such as *.example.org")
            }
            "port" => (ports(value), "PORT or FIRST-LAST, with ports 1-65535"),
            "port-allow" => (value.parse().ok().map(Self::PortClients), "an IP address, a CIDR, private or any"),
            // The options may contain a password, so the message does not repeat them.
            "volume" => return volume(value).map_err(|problem| format!("invalid --volume: {problem}")),
            "bind" => (bind(value), "PATH or PATH:ro, with an absolute path without \"..\" and templates"),
            "cap" => (capability(value), "ALL or a Linux capability, e.g. NET_ADMIN"),
            "device" => (device(value), "a path such as /dev/fuse, VENDOR/CLASS[=NAME], or a generic resource"),
            "sysctl" => (named(VALUE_BYTES_MAX).map(Self::Sysctl), "a name without a value, e.g. net.core.somaxconn"),
            "security-opt" => (
                security_option(value),
                "privileged, pid=host, network=host, seccomp=unconfined, apparmor=PROFILE, userns=host or oom-score-adj=-NUMBER",
            ),
            "ulimit" => {
                (ULIMIT_NAMES.contains(&value).then(|| Self::Ulimit(value.into())), "a name such as memlock or core")
            }
            "network" => {
                let is_usable = |name: &String| !["bridge", "host", "ingress", "none"].contains(&name.as_str());
                (named(NAME_LENGTH_MAX).filter(is_usable).map(Self::Network), "the name of an overlay network")
            }
            "secret" => (named(PAYLOAD_NAME_LENGTH_MAX).map(Self::Secret), "the name of a secret"),
            "config" => (named(PAYLOAD_NAME_LENGTH_MAX).map(Self::Config), "the name of a config"),
            "log-driver" => {
                let known = log::drivers().find(|name| *name == value);
                (known.map(|name| Self::LogDriver(name.into())), "a log driver such as journald or syslog")
            }
            "image" => (image(value), "a repository without a tag, or a prefix that ends with \"/\", \"-\" or \"_\""),
            "priority" => ((value == "high").then_some(Self::HighPriority), "high"),
            "managers" => (value.is_empty().then_some(Self::Managers), "no value"),
            _ => return Err(format!("unknown allowance {kind:?}\n       allowed: {}", KINDS.join(", "))),
        };
        parsed.ok_or_else(|| format!("invalid --{kind} {value:?}\n       allowed: {allowed}"))
    }

    /// Returns the flag, without dashes.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Domain(_) => "domain",
            Self::Ports(_) => "port",
            Self::PortClients(_) => "port-allow",
            Self::Volume { .. } => "volume",
            Self::Bind { .. } => "bind",
            Self::Capability(_) => "cap",
            Self::Device(_) => "device",
            Self::Sysctl(_) => "sysctl",
            Self::SecurityOption(_) => "security-opt",
            Self::Ulimit(_) => "ulimit",
            Self::Network(_) => "network",
            Self::Secret(_) => "secret",
            Self::Config(_) => "config",
            Self::LogDriver(_) => "log-driver",
            Self::Image(_) => "image",
            Self::Managers => "managers",
            Self::HighPriority => "priority",
            Self::Egress(_) => "egress",
            Self::DataFrom(_) => "data-from",
            Self::Max(Resource::Memory, _) => "max-memory",
            Self::Max(Resource::Cpus, _) => "max-cpus",
            Self::DefaultLimit(Resource::Memory, _) => "default-memory",
            Self::DefaultLimit(Resource::Cpus, _) => "default-cpus",
        }
    }

    /// Returns whether this limits the stack for everybody, and allows its deployers nothing.
    pub fn is_limit(&self) -> bool {
        matches!(self, Self::Max(..) | Self::DefaultLimit(..) | Self::Egress(_))
    }

    /// Returns whether this takes the place of another allowance, because one of the two allows no second value.
    pub fn replaces(&self, other: &Self) -> bool {
        let has_one_value =
            |own: &Self| matches!(own, Self::Max(..) | Self::DefaultLimit(..) | Self::Egress(Destination::NONE));
        self.kind() == other.kind() && (has_one_value(self) || has_one_value(other))
    }

    /// Returns the flag's value. The options of a volume may contain a password; see [`Self::hidden`].
    pub fn value(&self) -> String {
        match self {
            Self::Ports(PortRange { first, last }) if first == last => first.to_string(),
            Self::Ports(PortRange { first, last }) => format!("{first}-{last}"),
            Self::Volume { name, driver, options } => {
                let driver = (!driver.is_empty()).then(|| format!("driver={driver}"));
                let options = options.iter().map(|(key, value)| format!("{key}={value}"));
                rule::join(std::iter::once(name.clone()).chain(driver).chain(options))
            }
            Self::Bind { path, is_read_only } => format!("{path}{}", if *is_read_only { ":ro" } else { "" }),
            Self::Domain(text)
            | Self::Capability(text)
            | Self::Device(text)
            | Self::Sysctl(text)
            | Self::SecurityOption(text)
            | Self::Ulimit(text)
            | Self::Network(text)
            | Self::Secret(text)
            | Self::Config(text)
            | Self::LogDriver(text)
            | Self::DataFrom(text)
            | Self::Image(text) => text.clone(),
            Self::PortClients(clients) => clients.to_string(),
            Self::Managers => String::new(),
            Self::HighPriority => "high".into(),
            Self::Egress(destination) => destination.to_string(),
            Self::Max(resource, amount) | Self::DefaultLimit(resource, amount) => resource.exact(*amount),
        }
    }

    /// Returns a copy for viewers and for the audit log, without the values of a volume's options.
    #[must_use]
    pub fn hidden(&self) -> Self {
        let mut shown = self.clone();
        if let Self::Volume { options, .. } = &mut shown {
            options.values_mut().for_each(|value| *value = super::hide::HIDDEN.to_owned());
        }
        shown
    }

    /// Returns a warning if deployers can use this to become root, or to take traffic or data from others.
    pub fn warning(&self) -> Option<String> {
        const ROOT: &str = "can give the stack's deployers root on the nodes";
        let danger = match self {
            Self::Bind { path, is_read_only } => {
                (is_of_system(path) && !(*is_read_only && PUBLIC_PATHS.contains(&path.as_str()))).then_some(ROOT)
            }
            Self::Volume { options, .. } => {
                options.get("device").is_some_and(|path| path.starts_with('/') && is_of_system(path)).then_some(ROOT)
            }
            Self::Capability(name) => {
                let mut mild = MILD_CAPABILITIES.iter().chain(&validate::DEFAULT_CAPABILITIES);
                (!mild.any(|known| *known == name.as_str())).then_some(ROOT)
            }
            Self::Device(path) => {
                (path.starts_with('/') && !MILD_DEVICES.iter().any(|mild| is_within(path, mild))).then_some(ROOT)
            }
            Self::SecurityOption(option) => (!option.starts_with("oom-score-adj=")).then_some(ROOT),
            // The daemon opens the sockets and key files that the options of these drivers name.
            Self::LogDriver(name) => matches!(name.as_str(), "fluentd" | "syslog").then_some(ROOT),
            Self::Ports(range) => [22, 80, 443, 2376]
                .iter()
                .any(|port| (range.first..=range.last).contains(port))
                .then_some("lets the stack's deployers take connections for SSH, the edge or Docker's API"),
            Self::DataFrom(_) => {
                Some("lets the stack's deployers read all data in the backups of that stack, unscrubbed")
            }
            Self::Managers => Some("lets a flaw in the kernel give the stack's deployers the whole cluster"),
            Self::Domain(_)
            | Self::Sysctl(_)
            | Self::Ulimit(_)
            | Self::Network(_)
            | Self::Secret(_)
            | Self::Config(_)
            | Self::PortClients(_)
            | Self::HighPriority
            | Self::Egress(_)
            | Self::Max(..)
            | Self::DefaultLimit(..)
            | Self::Image(_) => None,
        };
        danger.map(|danger| format!("{self} {danger}"))
    }

    /// Returns the host's folder in which this lets deployers create links.
    #[must_use]
    pub fn writable_folder(&self) -> Option<&str> {
        let path = match self {
            Self::Bind { path, is_read_only: false } => path,
            Self::Volume { options, .. } => options.get("device")?,
            _ => return None,
        };
        is_ordinary_folder(path).then_some(path)
    }

    /// Returns whether this allows the nodes' own copies of an image.
    pub fn covers_image(&self, reference: &str) -> bool {
        let (Self::Image(allowed), name) = (self, repository(reference)) else { return false };
        name == *allowed || allowed.ends_with(['/', '-', '_']) && name.starts_with(allowed.as_str())
    }
}

/// Prints the flag for a shell, without the values of a volume's options.
impl fmt::Display for Allowed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (kind, value) = (self.kind(), self.hidden().value());
        match value.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_./:=,@".contains(&b)) {
            true if value.is_empty() => write!(f, "--{kind}"),
            true => write!(f, "--{kind} {value}"),
            false => write!(f, "--{kind} '{}'", value.replace('\'', "'\\''")),
        }
    }
}

/// Returns whether a path is a folder of the host, but none of the system's top folders. Those give root anyway, and are
/// full of links that mounts need, such as `/var/run`.
#[must_use]
pub fn is_ordinary_folder(path: &str) -> bool {
    path.starts_with('/') && !path.starts_with("//") && !SYSTEM_FOLDERS.iter().any(|folder| is_within(folder, path))
}

/// Returns an image's short name without its tag and digest.
pub fn repository(reference: &str) -> String {
    let name = ImageName::of(reference).name;
    name.rsplit_once(':').map_or(name.as_str(), |(repository, _)| repository).to_owned()
}

/// Replaces the templates in a text with a letter. Returns `None` if a deployer could choose the result of one, for
/// example through a label or a condition.
pub(super) fn without_templates(text: &str) -> Option<String> {
    let (mut plain, mut rest) = (String::new(), text);
    while let Some((before, after)) = rest.split_once("{{") {
        let (_, after) = after.split_once("}}").filter(|(action, _)| FIXED_TEMPLATES.contains(&action.trim()))?;
        plain.extend([before, "x"]);
        rest = after;
    }
    Some(plain + rest)
}

fn is_name(text: &str, length_max: usize) -> bool {
    let is_plain = text.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_.".contains(&b));
    is_plain && (1..=length_max).contains(&text.len())
}

fn is_within(path: &str, folder: &str) -> bool {
    path.strip_prefix(folder.trim_end_matches('/')).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

fn is_of_system(path: &str) -> bool {
    path.ends_with(".sock") || SYSTEM_FOLDERS.iter().any(|folder| is_within(path, folder) || is_within(folder, path))
}

fn ports(text: &str) -> Option<Allowed> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let range = PortRange { first: first.parse().ok()?, last: last.parse().ok()? };
    (1..=range.last).contains(&range.first).then_some(Allowed::Ports(range))
}

fn volume(text: &str) -> Result<Allowed, String> {
    const FORMAT: &str = "must be NAME[,driver=DRIVER][,OPTION=VALUE…]; put a field with commas in double quotes";
    let mut fields = split_csv(text).map_err(|_| FORMAT)?.into_iter();
    let name = fields.next().ok_or(FORMAT)?;
    let plain =
        |text: &str| without_templates(text).ok_or_else(|| format!("templates can only be {}", fixed_templates()));
    if let Some(problem) = validate::volume_name(&plain(&name)?) {
        return Err(format!("volume name {problem}"));
    }
    let (mut driver, mut options) = (String::new(), BTreeMap::new());
    for field in fields {
        let (key, value) = field.split_once('=').ok_or(FORMAT)?;
        plain(value)?;
        if key == "driver" {
            driver = driver_name(value);
        } else {
            options.insert(key.to_owned(), value.to_owned());
        }
    }
    match validate::volume_driver(&driver, &options).into_iter().next() {
        Some(problem) => Err(format!("{problem}\n       the value {FORMAT}")),
        None => Ok(Allowed::Volume { name, driver, options }),
    }
}

/// Lists the templates that [`without_templates`] accepts.
pub(super) fn fixed_templates() -> String {
    FIXED_TEMPLATES.join(", ")
}

fn bind(text: &str) -> Option<Allowed> {
    let (path, is_read_only) = text.strip_suffix(":ro").map_or((text, false), |path| (path, true));
    // A path that ends with `:ro` would mean something else when it is read again.
    let path = validate::container_path(path).filter(|path| !path.contains("{{") && !path.ends_with(":ro"))?;
    Some(Allowed::Bind { path, is_read_only })
}

fn capability(text: &str) -> Option<Allowed> {
    let upper = text.to_ascii_uppercase();
    let name = upper.strip_prefix("CAP_").unwrap_or(&upper);
    (name == "ALL" || CAPABILITIES.contains(&name)).then(|| Allowed::Capability(name.to_owned()))
}

fn device(text: &str) -> Option<Allowed> {
    if text.starts_with('/') {
        return validate::container_path(text).filter(|path| !path.contains(':')).map(Allowed::Device);
    }
    let is_kind = !text.is_empty() && text.bytes().all(|b| b.is_ascii_graphic() && !b"=,".contains(&b));
    (is_kind || Device::read(text).is_ok()).then(|| Allowed::Device(text.to_owned()))
}

fn security_option(text: &str) -> Option<Allowed> {
    let option = match text.split_once('=').unwrap_or((text, "")) {
        _ if is_host_option(text) => text.to_owned(),
        ("seccomp", "unconfined") | ("userns", "host") => text.to_owned(),
        ("apparmor", profile) if !profile.is_empty() => text.to_owned(),
        ("oom-score-adj", lowest) => {
            format!("oom-score-adj={}", lowest.parse::<i32>().ok().filter(|lowest| (-1000..0).contains(lowest))?)
        }
        _ => return None,
    };
    Some(Allowed::SecurityOption(option))
}

fn image(text: &str) -> Option<Allowed> {
    // A prefix is valid if a letter completes it to a name.
    let rest = if text.ends_with(['/', '-', '_']) { "x" } else { "" };
    let whole = format!("{text}{rest}");
    let has_version = whole.contains('@') || whole.rsplit('/').next().is_some_and(|last| last.contains(':'));
    if has_version || validate::image_reference(&whole).is_some() {
        return None;
    }
    // The log reads the value again, and must get the same result.
    let name = Some(repository(&whole)).filter(|name| repository(name) == *name)?;
    name.strip_suffix(rest).filter(|name| !name.is_empty()).map(|name| Allowed::Image(name.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(flag: &str) -> Result<Allowed, String> {
        let (kind, value) = flag.split_once(' ').unwrap_or((flag, ""));
        Allowed::parse(kind, value)
    }

    #[test]
    fn every_kind_is_normalised_and_survives_the_log() {
        let nfs = "nfs,device=:/shop,\"o=addr=10.0.0.1,rw\",type=nfs";
        let cases = [
            ("bind /srv//exports/:ro", "/srv/exports:ro"),
            ("cap cap_net_admin", "NET_ADMIN"),
            ("config site.conf", "site.conf"),
            ("data-from shop", "shop"),
            ("default-cpus 0.50", "0.5"),
            ("default-memory 1.5GiB", "1536m"),
            ("device nvidia.com/gpu=0", "nvidia.com/gpu=0"),
            ("domain *.Shop.example.org.", "*.shop.example.org"),
            ("egress 192.0.2.7/24:443", "192.0.2.0/24:443"),
            ("image docker.io/shop/", "shop/"),
            ("log-driver journald", "journald"),
            ("managers", ""),
            ("max-cpus 2", "2"),
            ("max-memory 8192m", "8g"),
            ("network proxy", "proxy"),
            ("port 80-80", "80"),
            ("port-allow 10.1.2.3/8", "10.0.0.0/8"),
            ("priority high", "high"),
            ("secret wildcard", "wildcard"),
            ("security-opt oom-score-adj=-0500", "oom-score-adj=-500"),
            ("sysctl net.core.somaxconn", "net.core.somaxconn"),
            ("ulimit memlock", "memlock"),
            ("volume nfs,driver=local,type=nfs,\"o=addr=10.0.0.1,rw\",device=:/shop", nfs),
        ];
        for ((flag, value), kind) in cases.into_iter().zip(KINDS) {
            let allowed = parsed(flag).unwrap();
            assert_eq!((allowed.kind(), allowed.value().as_str()), (kind, value));
            assert_eq!(Allowed::parse(kind, value), Ok(allowed));
        }
    }

    #[test]
    fn invalid_values_are_refused_with_their_flag() {
        for flag in [
            "bind srv",
            "bind /srv/../etc",
            "bind /srv/{{.Task.Slot}}",
            "bind /srv:ro/",
            "cap FLY",
            "device /dev/fuse:/dev/x",
            "domain *",
            "egress example.org",
            "image nginx:1",
            "image docker.io/",
            "image docker.io/docker.io/web",
            "log-driver splunk",
            "managers yes",
            "max-cpus 0",
            "max-memory 4",
            "max-memory lots",
            "network host",
            "port 0",
            "port 90-80",
            "secret a\nb",
            "security-opt oom-score-adj=5",
            "sysctl net.core.somaxconn=1",
            "ulimit all",
            "volume /srv",
            "volume data,type=nfs",
            "volume data,type=none,device=/srv/{{.Service.Labels}}",
        ] {
            let kind = flag.split(' ').next().unwrap();
            assert!(parsed(flag).unwrap_err().starts_with(&format!("invalid --{kind}")), "{flag}");
        }
        assert!(parsed("privileged").unwrap_err().contains("allowed: bind, cap"));
    }

    #[test]
    fn allowances_that_give_root_warn() {
        for flag in [
            "bind /",
            "bind /var",
            "bind /var/run/docker.sock:ro",
            "bind /etc/localtime",
            "cap ALL",
            "cap SYS_ADMIN",
            "device /dev/sda",
            "log-driver syslog",
            "security-opt userns=host",
            "volume host,type=none,o=bind,device=/etc",
        ] {
            assert!(parsed(flag).unwrap().warning().unwrap().contains("root"), "{flag}");
        }
        assert!(parsed("port 1-1024").unwrap().warning().is_some());
        for flag in ["bind /srv/exports", "bind /etcetera", "bind /etc/localtime:ro", "cap IPC_LOCK", "port 8000-8099"]
        {
            assert_eq!(parsed(flag).unwrap().warning(), None, "{flag}");
        }
    }

    #[test]
    fn a_printed_flag_is_quoted_and_has_no_password() {
        assert_eq!(parsed("domain *.a.org").unwrap().to_string(), "--domain '*.a.org'");
        assert_eq!(parsed("bind /a'b").unwrap().to_string(), "--bind '/a'\\''b'");
        assert!(!parsed("volume smb,type=cifs,device=//a/b,o=pass=hunter2").unwrap().to_string().contains("hunter2"));
    }

    #[test]
    fn an_image_allowance_covers_a_repository_or_a_prefix() {
        let covers = |value, image| Allowed::parse("image", value).unwrap().covers_image(image);
        assert!(covers("shop", "docker.io/library/shop:2") && covers("r.test:5000/shop/", "r.test:5000/shop/web"));
        assert!(covers("shop-", "shop-web:1"));
        assert!(!covers("shop", "shopping") && !covers("shop", "shop:5000/web") && !covers("shop/", "shop"));
    }
}
