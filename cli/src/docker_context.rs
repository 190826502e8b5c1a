//! Reads the contexts of Docker's client. Under Compose's name, this program must act on the machine that `docker` means.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use rswarm_image::Digest;
use serde_json::Value;

use crate::errors::{Error, Result};
use crate::files::read_text;
use crate::host::{Host, Proofs};
use crate::output::note;

/// The folder with the files of Docker's client.
pub struct DockerContexts(pub PathBuf);

impl DockerContexts {
    /// Returns the name from `docker context use`. Like Docker's client, only warns if its file cannot be read.
    pub fn current(&self) -> Option<String> {
        let config =
            read(&self.0.join("config.json")).inspect_err(|error| note(&format!("warning: {error}\n"))).ok()?;
        config["currentContext"].as_str().filter(|name| !name.is_empty()).map(str::to_owned)
    }

    /// Returns the daemon of a context.
    ///
    /// # Errors
    /// Returns an error if the context does not exist, or if this program cannot use its address.
    pub fn host(&self, name: &str) -> Result<Host> {
        let folder = |kind: &str| self.0.join("contexts").join(kind).join(Digest::of(name.as_bytes()).hex());
        let context = read(&folder("meta").join("meta.json"))?;
        let endpoint = &context["Endpoints"]["docker"];
        let missing = || Error::NotFound(format!("no context \"{name}\"\n       these exist: docker context ls"));
        let [ca, cert, key] =
            ["ca.pem", "cert.pem", "key.pem"].map(|file| Some(folder("tls").join("docker").join(file)));
        let proofs = Proofs { ca, cert, key, skips_verify: endpoint["SkipTLSVerify"] == true };
        Host::parse(endpoint["Host"].as_str().ok_or_else(missing)?, &proofs)
            .map_err(|error| Error::Usage(format!("{error}\n       it comes from Docker's context \"{name}\"")))
    }
}

/// Returns null for a missing or empty file.
fn read(path: &Path) -> Result<Value> {
    let unreadable = |why: String| Error::Failed(format!("{} cannot be read: {why}", path.display()));
    match read_text(path) {
        Ok(text) if text.trim().is_empty() => Ok(Value::Null),
        Ok(text) => serde_json::from_str(&text).map_err(|error| unreadable(error.to_string())),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Value::Null),
        Err(error) => Err(unreadable(error.to_string())),
    }
}
