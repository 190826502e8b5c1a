//! The commands `login` and `logout`.

use rswarm_api::pb;
use rswarm_image::RegistryAuth;

use crate::args::image::{Login, Logout};
use crate::client::Client;
use crate::commands::access;
use crate::config::{self, Config, registry_key};
use crate::errors::{Error, Result};
use crate::output::{line, note};
use crate::secret;

pub async fn login(client: &Client, args: Login) -> Result<()> {
    let path = config::path()?;
    let mut config = Config::load(&path)?;
    let registry = registry_key(args.server.as_deref().unwrap_or_default());
    if args.password.is_some() {
        note("warning: --password shows the password to other users of this machine; use --password-stdin\n");
    }
    if args.password_stdin && args.username.is_none() {
        return Err(Error::Usage("--password-stdin needs --username".into()));
    }
    let username = match args.username {
        Some(name) => name,
        None => ask_name(config.user(&registry))?,
    };
    let password = match (args.password, args.password_stdin) {
        (Some(password), _) => password,
        (None, true) => secret::read_all()?,
        (None, false) => secret::ask("Password: ", INSTEAD)?,
    };
    if username.is_empty() || password.is_empty() {
        return Err(Error::Usage("enter a user name and a password".into()));
    }
    let auth = RegistryAuth::Password { username: username.clone(), password: password.clone() };
    if !args.stack.is_empty() {
        let login = rswarm_types::registry_login::RegistryLogin {
            registry: &host(&registry),
            user: &username,
            stacks: &args.stack.join(","),
        };
        let stacks = client
            .daemon()
            .store_login(login, auth.to_docker_header(), true)
            .await
            .map_err(|status| client.explain(status))?;
        return line(&format!("Login stored for {stacks}; to remove it: rswarm secret rm {}", login.spec().name));
    }
    let request = pb::LoginRequest { registry: host(&registry), registry_auth: auth.to_docker_header() };
    // Only admins may have a node check a login, but deployers need one for `--with-registry-auth`.
    if !access::rights(client).await?.is_admin() {
        config.remember(&registry, &username, &password, "")?;
        config.save(&path)?;
        return line("Login stored; the next deploy checks it");
    }
    let reply = client.node(request, async |mut c, r| c.check_login(r).await).await?;
    config.remember(&registry, &username, &password, &reply.identity_token)?;
    config.save(&path)?;
    line(if reply.status.is_empty() { "Login Succeeded" } else { &reply.status })
}

/// Returns the name that the daemon uses for a registry. For Docker Hub, this is `docker.io`, not the key of the
/// configuration file.
fn host(registry: &str) -> String {
    if registry == config::DOCKER_HUB { "docker.io".into() } else { registry.to_owned() }
}

pub fn logout(args: &Logout) -> Result<()> {
    let path = config::path()?;
    let mut config = Config::load(&path)?;
    let registry = registry_key(args.server.as_deref().unwrap_or_default());
    if !config.forget(&registry)? {
        return line(&format!("Not logged in to {registry}"));
    }
    config.save(&path)?;
    line(&format!("Removing login credentials for {registry}"))
}

const INSTEAD: &str = "use --username and --password-stdin";

fn ask_name(known: Option<String>) -> Result<String> {
    secret::need_terminal(INSTEAD)?;
    match known {
        None => note("Username: "),
        Some(ref name) => note(&format!("Username ({name}): ")),
    }
    let name = secret::read_line()?;
    Ok(if name.is_empty() { known.unwrap_or_default() } else { name })
}
