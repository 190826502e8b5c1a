//! The normal forms of paths, platforms and image names.

/// Removes `.`, `..` and repeated slashes from a path, like Go's `path.Clean`.
pub(crate) fn clean(path: &str) -> String {
    let is_absolute = path.starts_with('/');
    let mut parts: Vec<&str> = Vec::new();
    for part in path.split('/') {
        match part {
            "" | "." => {}
            ".." if is_absolute || parts.last().is_some_and(|last| *last != "..") => drop(parts.pop()),
            _ => parts.push(part),
        }
    }
    match (is_absolute, parts.join("/")) {
        (true, joined) => format!("/{joined}"),
        (false, joined) if joined.is_empty() => ".".into(),
        (false, joined) => joined,
    }
}

/// Returns the absolute path that `path` names if the working directory is `dir`.
pub(crate) fn absolute(dir: &str, path: &str) -> String {
    if path.starts_with('/') { clean(path) } else { clean(&format!("/{dir}/{path}")) }
}

/// Returns an image's name with its registry and tag, e.g. `docker.io/library/nginx:latest`. An id stays as it is.
pub(crate) fn full_image_name(name: &str) -> String {
    if name.starts_with("sha256:") {
        return name.to_owned();
    }
    let has_registry = |(host, _): &(&str, &str)| host.contains(['.', ':']) || *host == "localhost";
    let (host, path) = name.split_once('/').filter(has_registry).unwrap_or(("docker.io", name));
    let host = if host == "index.docker.io" { "docker.io" } else { host };
    let library = if host == "docker.io" && !path.contains('/') { "library/" } else { "" };
    format!("{host}/{library}{path}{}", if path.contains([':', '@']) { "" } else { ":latest" })
}

/// An operating system with a processor architecture.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Platform {
    pub(crate) os: String,
    pub(crate) architecture: String,
    pub(crate) variant: String,
}

impl Platform {
    /// Parses `OS/ARCHITECTURE[/VARIANT]`, or an architecture alone. `linux` alone gets `default_architecture`.
    pub(crate) fn parse(text: &str, default_architecture: &str) -> Result<Self, String> {
        let lower = text.to_ascii_lowercase();
        let parts: Vec<&str> = lower.split('/').collect();
        let is_word =
            |part: &&str| !part.is_empty() && part.chars().all(|c| c.is_ascii_alphanumeric() || "_.-".contains(c));
        let invalid = || format!("invalid platform \"{text}\": use OS/ARCHITECTURE[/VARIANT], e.g. linux/arm64");
        let (os, architecture, variant) = match parts[..] {
            _ if !parts.iter().all(is_word) => return Err(invalid()),
            [os @ ("linux" | "windows")] => (os, default_architecture, ""),
            [architecture] => ("linux", architecture, ""),
            [os, architecture] => (os, architecture, ""),
            [os, architecture, variant] => (os, architecture, variant),
            _ => return Err(invalid()),
        };
        let (architecture, variant) = match (architecture, variant) {
            ("x86_64" | "x86-64" | "amd64", "v1" | "") => ("amd64", ""),
            ("aarch64" | "arm64", "8" | "v8" | "") => ("arm64", ""),
            ("armhf" | "arm", "" | "7") => ("arm", "v7"),
            ("armel", _) | ("arm", "6") => ("arm", "v6"),
            ("i386", _) => ("386", ""),
            other => other,
        };
        Ok(Self { os: os.into(), architecture: architecture.into(), variant: variant.into() })
    }
}

impl std::fmt::Display for Platform {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let slash = if self.variant.is_empty() { "" } else { "/" };
        write!(f, "{}/{}{slash}{}", self.os, self.architecture, self.variant)
    }
}
