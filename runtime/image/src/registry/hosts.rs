//! Reads containerd's settings for a registry (`hosts.toml`): its mirrors, and which certificates to trust for each.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use reqwest::Url;
use serde::Deserialize;

use crate::reference::split_port;
use crate::registry::error::RegistryError;

const FILE: &str = "hosts.toml";
/// Folder with the settings for all registries without a folder of their own.
const DEFAULT: &str = "_default";
/// Host names of Docker Hub.
const HUB: [&str; 3] = ["docker.io", "registry-1.docker.io", "index.docker.io"];

/// A server that provides the images of a registry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct HostSettings {
    pub url: Url,
    /// The server may resolve tags.
    pub resolves: bool,
    pub pulls: bool,
    /// The server's certificate is not checked.
    pub is_insecure: bool,
    pub authorities: Vec<PathBuf>,
    /// Files with client certificates and their keys.
    pub identities: Vec<(PathBuf, PathBuf)>,
    /// The URL already contains the complete path of the API.
    pub has_path: bool,
    /// This is the `server` entry of the file, which is used after all mirrors: the registry itself or its replacement.
    pub is_last: bool,
}

#[derive(Default, Deserialize)]
struct Given {
    server: Option<String>,
    #[serde(default)]
    host: toml::Table,
    #[serde(flatten)]
    own: Fields,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Fields {
    capabilities: Option<Vec<String>>,
    skip_verify: bool,
    ca: Option<OneOrMany<String>>,
    client: Option<OneOrMany<OneOrMany<String>>>,
    override_path: bool,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum OneOrMany<T> {
    One(T),
    Many(Vec<T>),
}

impl<T> OneOrMany<T> {
    fn into_vec(self) -> Vec<T> {
        match self {
            Self::One(one) => vec![one],
            Self::Many(all) => all,
        }
    }
}

/// Reads the settings for a registry, in the order of the file, from the first folder that has any.
pub(crate) fn read(folders: &[PathBuf], registry: &str) -> Result<Vec<HostSettings>, RegistryError> {
    let (host, port) = split_port(registry);
    // containerd also accepts this form of the port for file systems that do not allow colons.
    let other = port.map(|port| format!("{host}_{port}_"));
    let names = [Some(registry.to_owned()), other, Some(DEFAULT.to_owned())];
    for folder in folders {
        for name in names.iter().flatten() {
            let path = folder.join(name).join(FILE);
            match fs::read_to_string(&path) {
                Ok(text) => {
                    let wrong = |reason| RegistryError::CertificateFile { path: path.clone(), reason };
                    return parse(&text, &folder.join(name), registry).map_err(wrong);
                }
                Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {}
                Err(error) => return Err(RegistryError::CertificateFile { path, reason: error.to_string() }),
            }
        }
    }
    Ok(Vec::new())
}

fn parse(text: &str, folder: &Path, registry: &str) -> Result<Vec<HostSettings>, String> {
    let given: Given = toml::from_str(text).map_err(|error| error.message().to_owned())?;
    let mut all = Vec::new();
    for (url, fields) in given.host {
        let fields: Fields = fields.try_into().map_err(|error: toml::de::Error| error.message().to_owned())?;
        all.push(settings(&url, fields, folder)?);
    }
    let server = given.server.unwrap_or_else(|| if registry == HUB[0] { HUB[1] } else { registry }.to_owned());
    all.push(HostSettings { is_last: true, ..settings(&server, given.own, folder)? });
    Ok(all)
}

fn settings(text: &str, fields: Fields, folder: &Path) -> Result<HostSettings, String> {
    let whole = if text.contains("://") { text.to_owned() } else { format!("https://{text}") };
    let url = Url::parse(&whole).ok().filter(|url| matches!(url.scheme(), "http" | "https") && url.has_host());
    let url = url.ok_or_else(|| format!("\"{text}\" is not a valid server address"))?;
    let can = |what: &str| fields.capabilities.as_ref().is_none_or(|all| all.iter().any(|one| one == what));
    let (resolves, pulls) = (can("resolve"), can("pull"));
    let identities = fields.client.map(OneOrMany::into_vec).unwrap_or_default().into_iter();
    let identity = |files: OneOrMany<String>| match &files.into_vec()[..] {
        [] => None,
        // A single file can contain both the certificate and the key.
        [both] => Some((folder.join(both), folder.join(both))),
        [chain, key, ..] => Some((folder.join(chain), folder.join(key))),
    };
    Ok(HostSettings {
        url,
        resolves,
        pulls,
        is_insecure: fields.skip_verify,
        authorities: fields.ca.map(OneOrMany::into_vec).unwrap_or_default().iter().map(|ca| folder.join(ca)).collect(),
        identities: identities.filter_map(identity).collect(),
        has_path: fields.override_path,
        is_last: false,
    })
}

impl HostSettings {
    /// Returns whether this server is the registry itself and not a mirror.
    pub fn is_of(&self, registry: &str) -> bool {
        let port = self.url.port_or_known_default();
        let host = self.url.host_str().unwrap_or_default();
        if HUB.contains(&registry) && HUB.contains(&host) {
            return true;
        }
        let (own, own_port) = split_port(registry);
        let own_port = own_port.map_or(Some(443), |port| port.parse().ok());
        host.eq_ignore_ascii_case(own) && (port == own_port || port == Some(80) && registry == own)
    }

    /// `HOST[:PORT]`
    pub fn name(&self) -> String {
        let host = self.url.host_str().unwrap_or_default();
        self.url.port().map_or_else(|| host.to_owned(), |port| format!("{host}:{port}"))
    }

    /// Returns the URL of the registry API, without a trailing slash.
    pub fn api(&self) -> String {
        let url = self.url.as_str().trim_end_matches('/');
        if self.has_path || url.ends_with("/v2") { url.to_owned() } else { format!("{url}/v2") }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = r#"
        server = "https://registry.example:5000"
        ca = "own.pem"
        [host."https://mirror.example"]
          capabilities = ["pull", "resolve"]
          ca = ["a.pem", "/etc/b.pem"]
          client = [["c.cert", "c.key"], ["/etc/d.cert", "d.key"]]
        [host."http://10.0.0.1:5000/v2/hub"]
          capabilities = ["pull"]
          skip_verify = true
          override_path = true
          [host."http://10.0.0.1:5000/v2/hub".header]
            x-other = "1"
    "#;

    #[test]
    fn a_file_that_names_no_server_means_the_registry() {
        for registry in ["docker.io", "registry.example", "localhost:5000", "[fd00::1]:5000"] {
            let all = parse("skip_verify = true", Path::new("/certs"), registry).expect("read");
            assert!(all.len() == 1 && all[0].is_of(registry) && all[0].is_last && all[0].is_insecure, "{registry}");
        }
        let other = parse("server = \"https://docker.io\"", Path::new("/certs"), "registry.example").expect("read");
        assert!(!other[0].is_of("registry.example"));
    }

    #[test]
    fn mirrors_keep_the_order_of_the_file_and_the_registry_comes_last() {
        let folder = tempfile::tempdir().expect("a folder");
        let certs = folder.path().join("registry.example:5000");
        fs::create_dir(&certs).expect("made");
        fs::write(certs.join(FILE), TEXT).expect("written");
        let folders = [folder.path().join("none"), folder.path().to_owned()];
        let all = read(&folders, "registry.example:5000").expect("read");
        let shown: Vec<_> = all.iter().map(|host| (host.api(), host.resolves, host.is_insecure)).collect();
        assert_eq!(
            shown,
            [
                ("https://mirror.example/v2".to_owned(), true, false),
                ("http://10.0.0.1:5000/v2/hub".to_owned(), false, true),
                ("https://registry.example:5000/v2".to_owned(), true, false),
            ]
        );
        assert_eq!(all[0].authorities, [certs.join("a.pem"), "/etc/b.pem".into()]);
        let pairs = [(certs.join("c.cert"), certs.join("c.key")), ("/etc/d.cert".into(), certs.join("d.key"))];
        assert_eq!(all[0].identities, pairs);
        let own: Vec<bool> = all.iter().map(|host| host.is_of("registry.example:5000")).collect();
        assert_eq!(own, [false, false, true]);
        assert_eq!(all.iter().map(|host| host.is_last).collect::<Vec<_>>(), own);
        assert_eq!(read(&folders, "other.example").expect("read"), []);
        fs::write(certs.join(FILE), "[host.\"ftp://x\"]").expect("written");
        let error = read(&folders, "registry.example:5000").expect_err("refused").to_string();
        assert!(error.contains("hosts.toml") && error.contains("\"ftp://x\" is not a valid server address"), "{error}");
    }
}
