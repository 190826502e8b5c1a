//! `~/.rswarm/config.json`: the user's registry logins and sessions, and contexts for the daemons of other machines.
//! Also reads the logins of `docker login` from Docker's own file.

use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD};
use rswarm_image::RegistryAuth;
use serde::{Deserialize, Serialize};

use crate::credential_helper::{self, Credentials};
use crate::errors::{Error, Result};
use crate::host::Proofs;
use crate::output::note;

/// Key of Docker Hub in the configuration file, as in Docker's own file.
pub const DOCKER_HUB: &str = "https://index.docker.io/v1/";
/// Docker's environment variable with logins, which CI systems set.
const VARIABLE: &str = "DOCKER_AUTH_CONFIG";

/// The configuration file, in Docker's format. Saving keeps the keys of other programs.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Config {
    #[serde(default, deserialize_with = "null_is_default")]
    auths: BTreeMap<String, Login>,
    /// Name of the credential helper, a program that stores credentials instead of this file.
    #[serde(default, deserialize_with = "null_is_default", skip_serializing_if = "String::is_empty")]
    creds_store: String,
    /// Credential helpers for single registries.
    #[serde(default, deserialize_with = "null_is_default", skip_serializing_if = "BTreeMap::is_empty")]
    cred_helpers: BTreeMap<String, String>,
    /// Daemons of other machines, by the name of their context.
    #[serde(default, deserialize_with = "null_is_default", skip_serializing_if = "BTreeMap::is_empty")]
    pub contexts: BTreeMap<String, StoredContext>,
    /// Context that commands use by default. If it is empty, they use this machine's daemon.
    #[serde(default, deserialize_with = "null_is_default", skip_serializing_if = "String::is_empty")]
    pub current_context: String,
    /// Sessions from `rswarm sign-in`, by the URL to which their tokens may be sent.
    #[serde(default, deserialize_with = "null_is_default", skip_serializing_if = "BTreeMap::is_empty")]
    pub sessions: BTreeMap<String, Session>,
    #[serde(flatten)]
    others: BTreeMap<String, serde_json::Value>,
}

/// A context, which gives a daemon a name.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct StoredContext {
    pub host: String,
    #[serde(flatten)]
    pub proofs: Proofs,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub description: String,
}

/// A session at the dashboard's domain. Secret.
#[derive(Serialize, Deserialize)]
pub struct Session {
    pub token: String,
    /// File with the root certificate of the domain's private authority.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca: Option<PathBuf>,
}

/// Credentials for one registry. Secret.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Login {
    /// `base64(user:password)`.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    auth: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    identitytoken: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    registrytoken: String,
    /// Kubernetes secrets have a user name and a password, beside or instead of `auth`.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    username: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    password: String,
    #[serde(flatten)]
    others: BTreeMap<String, serde_json::Value>,
}

fn null_is_default<'de, D: serde::Deserializer<'de>, T: Default + Deserialize<'de>>(
    deserializer: D,
) -> std::result::Result<T, D::Error> {
    Ok(Option::deserialize(deserializer)?.unwrap_or_default())
}

/// Folder of the configuration file, if the user has set one.
static FOLDER: OnceLock<PathBuf> = OnceLock::new();

/// Sets the folder of the configuration file for the whole command.
pub fn keep_in(folder: PathBuf) {
    FOLDER.get_or_init(|| folder);
}

/// Returns the folder from `--config`.
pub fn chosen_folder() -> Option<PathBuf> {
    FOLDER.get().cloned()
}

/// Returns the path of the configuration file: in the folder that the user has set, or in `$HOME`.
///
/// # Errors
/// Returns an error if neither is set.
pub fn path() -> Result<PathBuf> {
    if let Some(folder) = FOLDER.get() {
        return Ok(folder.join("config.json"));
    }
    match std::env::var_os("HOME") {
        Some(home) if !home.is_empty() => Ok(Path::new(&home).join(".rswarm/config.json")),
        _ => Err(Error::Failed("HOME is not set, so there is no place for credentials".into())),
    }
}

/// Returns the format that the user has chosen for the lists of containers in Docker's client.
pub fn ps_format() -> Option<String> {
    let docker = Config::load(&docker_folder()?.join("config.json")).ok()?;
    Some(docker.others.get("psFormat")?.as_str()?.to_owned()).filter(|format| !format.is_empty())
}

/// Returns the folder with the files of Docker's client: `$DOCKER_CONFIG`, or `.docker` in `$HOME`.
pub fn docker_folder() -> Option<PathBuf> {
    let given = |name| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    given("DOCKER_CONFIG").or_else(|| Some(given("HOME")?.join(".docker")))
}

/// Returns the authentication header for the registry of an image. An empty header means anonymous access.
///
/// As in Docker, the variable `DOCKER_AUTH_CONFIG` comes first. If the user has not logged in with rswarm, uses the
/// login of `docker login`. If the variable or Docker's file cannot be read, prints a warning and continues.
///
/// # Errors
/// Returns an error if rswarm's own file cannot be read or is not JSON.
pub fn header_for(image: &str) -> Result<String> {
    let registry = registry_of(image);
    match Config::of_variable(&std::env::var(VARIABLE).unwrap_or_default()).map(|config| config.header(&registry)) {
        Ok(header) if !header.is_empty() => return Ok(header),
        Ok(_) => {}
        Err(error) => note(&format!("warning: {error}\n")),
    }
    let own = Config::load(&path()?)?.header(&registry);
    let Some(folder) = docker_folder().filter(|_| own.is_empty()) else { return Ok(own) };
    match Config::load(&folder.join("config.json")) {
        Ok(docker) => Ok(docker.header(&registry)),
        Err(error) => {
            note(&format!("warning: {error}\n"));
            Ok(own)
        }
    }
}

impl Config {
    /// Reads the value of `DOCKER_AUTH_CONFIG`, which has the format of the file. It may be empty.
    fn of_variable(text: &str) -> Result<Self> {
        if text.trim().is_empty() {
            return Ok(Self::default());
        }
        // Do not show the parser's message, because it may quote a secret.
        serde_json::from_str(text)
            .map_err(|_| Error::Failed(format!("{VARIABLE} is not the JSON of a configuration, and is ignored")))
    }

    /// Reads the configuration file. If it does not exist, returns an empty configuration.
    ///
    /// # Errors
    /// Returns an error if the file cannot be read or is not JSON.
    pub fn load(path: &Path) -> Result<Self> {
        let unreadable = |why: String| Error::Failed(format!("{} cannot be read: {why}", path.display()));
        let text = match fs::read(path) {
            Ok(bytes) => rswarm_stack::decode(&bytes).map_err(|e| unreadable(e.to_string()))?,
            Err(e) if e.kind() == ErrorKind::NotFound => return Ok(Self::default()),
            Err(e) => return Err(unreadable(e.to_string())),
        };
        if text.trim().is_empty() {
            return Ok(Self::default());
        }
        // The parser's message may quote a secret next to the mistake, so report only the position.
        serde_json::from_str(&text).map_err(|e| {
            let (line, column) = (e.line(), e.column());
            Error::Failed(format!(
                "{}:{line}:{column}: not the JSON of a configuration; mend or remove it",
                path.display()
            ))
        })
    }

    /// Writes the configuration file, which only its owner can read. If this fails, the old file remains unchanged.
    ///
    /// # Errors
    /// Returns the operating system's error.
    pub fn save(&self, path: &Path) -> Result<()> {
        let failed = |e: std::io::Error| Error::Failed(format!("{} cannot be written: {e}", path.display()));
        if let Some(dir) = path.parent() {
            fs::DirBuilder::new().recursive(true).mode(0o700).create(dir).map_err(failed)?;
        }
        let next = path.with_extension(format!("json.{}", std::process::id()));
        let text = serde_json::to_string_pretty(self).unwrap_or_default();
        rswarm_files::replace(path, &next, text.as_bytes(), rswarm_files::PRIVATE).map_err(failed)
    }

    /// Stores credentials that a registry has accepted.
    ///
    /// # Errors
    /// Returns an error if a credential helper is in use and cannot store them.
    pub fn remember(&mut self, registry: &str, user: &str, password: &str, identity_token: &str) -> Result<()> {
        self.drop_spellings(registry);
        let mut login = Login::default();
        if let Some(helper) = self.helper(registry) {
            let (username, secret) = match identity_token {
                "" => (user, password),
                token => (credential_helper::TOKEN, token),
            };
            credential_helper::store(helper, registry, username, secret)?;
        } else if identity_token.is_empty() {
            login.auth = STANDARD.encode(format!("{user}:{password}"));
        } else {
            login.auth = STANDARD.encode(format!("{user}:"));
            login.identitytoken = identity_token.to_owned();
        }
        self.auths.insert(registry.to_owned(), login);
        Ok(())
    }

    /// Removes the credentials for a registry. Returns whether there were any.
    ///
    /// # Errors
    /// Returns an error if a credential helper is in use and cannot remove them.
    pub fn forget(&mut self, registry: &str) -> Result<bool> {
        let was_kept = match self.helper(registry) {
            Some(helper) => credential_helper::erase(helper, registry)?,
            None => false,
        };
        Ok(self.drop_spellings(registry) || was_kept)
    }

    /// Removes all entries for a registry. There can be several, because other programs write `https://HOST/v1/`
    /// instead of `HOST`.
    fn drop_spellings(&mut self, registry: &str) -> bool {
        let before = self.auths.len();
        self.auths.retain(|key, _| registry_key(key) != registry);
        self.auths.len() < before
    }

    fn login(&self, registry: &str) -> Option<&Login> {
        let spelled = || self.auths.iter().find(|(key, _)| registry_key(key) == registry).map(|(_, login)| login);
        self.auths.get(registry).or_else(spelled)
    }

    /// Returns the name of the credential helper for a registry.
    fn helper(&self, registry: &str) -> Option<&str> {
        let own = self.cred_helpers.iter().find(|(key, _)| registry_key(key) == registry).map(|(_, helper)| helper);
        own.or(Some(&self.creds_store)).map(String::as_str).filter(|helper| !helper.is_empty())
    }

    /// Returns the name of the user who is logged in to a registry.
    pub fn user(&self, registry: &str) -> Option<String> {
        self.login(registry).and_then(Login::pair).map(|(user, _)| user)
    }

    /// Returns the authentication header for a registry. An empty header means anonymous access. If a credential helper
    /// fails, prints a warning and continues, because the file may come from another machine.
    fn header(&self, registry: &str) -> String {
        if let Some(helper) = self.helper(registry) {
            match credential_helper::get(helper, registry) {
                Ok(Some(Credentials { username, secret })) if username == credential_helper::TOKEN => {
                    return RegistryAuth::IdentityToken(secret).to_docker_header();
                }
                Ok(Some(Credentials { username, secret: password })) => {
                    return RegistryAuth::Password { username, password }.to_docker_header();
                }
                Ok(None) => {}
                Err(error) => note(&format!("warning: no credentials for {registry}: {error}\n")),
            }
        }
        let Some(login) = self.login(registry) else { return String::new() };
        let auth = if !login.registrytoken.is_empty() {
            Some(RegistryAuth::RegistryToken(login.registrytoken.clone()))
        } else if !login.identitytoken.is_empty() {
            Some(RegistryAuth::IdentityToken(login.identitytoken.clone()))
        } else {
            let pair = login.pair().filter(|(user, password)| !user.is_empty() && !password.is_empty());
            pair.map(|(username, password)| RegistryAuth::Password { username, password })
        };
        auth.map(|auth| auth.to_docker_header()).unwrap_or_default()
    }
}

impl Login {
    fn pair(&self) -> Option<(String, String)> {
        if self.auth.is_empty() {
            return (!self.username.is_empty()).then(|| (self.username.clone(), self.password.clone()));
        }
        // Some programs omit the base64 padding or insert line breaks.
        let packed: String = self.auth.chars().filter(|c| !c.is_whitespace() && *c != '=').collect();
        let text = String::from_utf8(STANDARD_NO_PAD.decode(packed).ok()?).ok()?;
        text.split_once(':').map(|(user, password)| (user.to_owned(), password.trim_end_matches('\0').to_owned()))
    }
}

/// Returns the registry of an image, as a key of the configuration file.
pub fn registry_of(image: &str) -> String {
    let name = image.split('@').next().unwrap_or(image);
    match name.split_once('/') {
        Some((host, _)) if host.contains(['.', ':']) || host == "localhost" => registry_key(host),
        _ => DOCKER_HUB.into(),
    }
}

/// Returns the key of the configuration file for a registry that the user names.
pub fn registry_key(registry: &str) -> String {
    let host = registry.trim_start_matches("https://").trim_start_matches("http://").trim_end_matches('/');
    match host {
        "" | "docker.io" | "index.docker.io" | "registry-1.docker.io" | "index.docker.io/v1" => DOCKER_HUB.into(),
        host => host.split('/').next().unwrap_or(host).to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn the_registry_of_an_image_is_its_host() {
        for (image, registry) in [
            ("nginx", DOCKER_HUB),
            ("library/nginx:1", DOCKER_HUB),
            ("docker.io/library/nginx", DOCKER_HUB),
            ("localhost/nginx", "localhost"),
            ("registry:5000/a/b@sha256:00", "registry:5000"),
            ("ghcr.io/a/b:1", "ghcr.io"),
        ] {
            assert_eq!(registry_of(image), registry);
        }
        assert_eq!(registry_key("https://ghcr.io/"), "ghcr.io");
        assert_eq!(registry_key(""), DOCKER_HUB);
    }

    #[test]
    fn a_saved_login_is_private_and_keeps_other_keys_of_the_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("sub/config.json");
        let mut config = Config::load(&path).unwrap();
        config.remember("r:5000", "me", "pass:word", "").unwrap();
        config.others.insert("psFormat".into(), "x".into());
        config.save(&path).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        let mut config = Config::load(&path).unwrap();
        assert_eq!(config.user("r:5000").as_deref(), Some("me"));
        let expected = RegistryAuth::Password { username: "me".into(), password: "pass:word".into() };
        let header = config.header(&registry_of("r:5000/image:1"));
        assert_eq!(RegistryAuth::from_docker_header(&header).unwrap(), Some(expected));
        assert_eq!(config.header(&registry_of("nginx")), "");
        assert!(config.forget("r:5000").unwrap() && !config.forget("r:5000").unwrap());
        assert!(config.others.contains_key("psFormat"));
    }

    /// Returns the credentials that a configuration file contains for a registry.
    fn header(bytes: &[u8], registry: &str) -> Option<RegistryAuth> {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("config.json");
        fs::write(&path, bytes).unwrap();
        RegistryAuth::from_docker_header(&Config::load(&path).unwrap().header(registry)).unwrap()
    }

    #[test]
    fn files_of_other_programs_are_read_however_they_were_saved() {
        let auth = STANDARD.encode("me:secret");
        let expected = Some(RegistryAuth::Password { username: "me".into(), password: "secret".into() });
        let plain = format!("{{\"auths\": {{\n  \"ghcr.io\": {{\"auth\": \"{auth}\"}}\n}}, \"credsStore\": null}}");
        let utf16: Vec<u8> = format!("\u{feff}{plain}").encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in [
            plain.clone().into_bytes(),
            format!("\u{feff}{}", plain.replace('\n', "\r\n")).into_bytes(),
            utf16,
            plain.replace("ghcr.io", "https://ghcr.io").into_bytes(),
            plain.replace("ghcr.io", "https://ghcr.io/v2/").into_bytes(),
            plain.replace("ghcr.io", "http://ghcr.io/").into_bytes(),
            plain.replace('=', "").into_bytes(),
            br#"{"auths": {"ghcr.io": {"username": "me", "password": "secret", "email": "x"}}}"#.to_vec(),
        ] {
            assert_eq!(header(&bytes, "ghcr.io"), expected, "{}", String::from_utf8_lossy(&bytes));
            assert_eq!(header(&bytes, "quay.io"), None);
        }
        let hub = plain.replace("ghcr.io", "docker.io");
        assert_eq!(header(hub.as_bytes(), DOCKER_HUB), expected);
        let token = br#"{"auths": {"ghcr.io": {"auth": "bWU6", "identitytoken": "long"}}}"#;
        assert_eq!(header(token, "ghcr.io"), Some(RegistryAuth::IdentityToken("long".into())));
        for empty in ["", "  \n", "{}", r#"{"auths": null}"#, r#"{"auths": {"ghcr.io": {}}}"#] {
            assert_eq!(header(empty.as_bytes(), "ghcr.io"), None, "{empty}");
        }
    }

    #[test]
    fn a_credential_helper_is_used_and_a_missing_one_is_no_error() {
        let auth = STANDARD.encode("me:secret");
        let expected = Some(RegistryAuth::Password { username: "me".into(), password: "secret".into() });
        for keys in [r#""credsStore": "no-such-helper""#, r#""credHelpers": {"https://ghcr.io": "no-such-helper"}"#] {
            let text = format!(r#"{{{keys}, "auths": {{"ghcr.io": {{"auth": "{auth}"}}}}}}"#);
            assert_eq!(header(text.as_bytes(), "ghcr.io"), expected, "{keys}");
        }
    }

    #[test]
    fn logins_in_the_environment_have_the_format_of_the_file() {
        let auth = STANDARD.encode("me:secret");
        let header = |text: &str| Config::of_variable(text).map(|config| config.header("ghcr.io")).unwrap();
        let given = header(&format!(r#"{{"auths": {{"https://ghcr.io": {{"auth": "{auth}"}}}}}}"#));
        let expected = RegistryAuth::Password { username: "me".into(), password: "secret".into() };
        assert_eq!(RegistryAuth::from_docker_header(&given).unwrap(), Some(expected));
        assert_eq!((header("").as_str(), header(r#"{"auths": {}}"#).as_str()), ("", ""));
        let Err(error) = Config::of_variable("{\"auths\": \"s3cret") else { panic!("damaged") };
        assert_eq!(error.to_string(), "DOCKER_AUTH_CONFIG is not the JSON of a configuration, and is ignored");
    }

    #[test]
    fn a_damaged_file_is_named_without_its_content() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("config.json");
        fs::write(&path, "{\"auths\": \"s3cret").unwrap();
        let Err(error) = Config::load(&path) else { panic!("damaged") };
        let text = error.to_string();
        assert!(text.contains("config.json:1:") && !text.contains("s3cret"), "{text}");
    }
}
