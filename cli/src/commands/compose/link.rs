//! Lets this program answer as `docker-compose`, and as the plugin behind `docker compose`.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use rswarm_types::spec::COMPOSE_VERSION;

use crate::args::compose::{Link, PROGRAM, Version};
use crate::errors::{Error, Result};
use crate::json::{Json, Object};
use crate::output::{line, note};

pub fn version(args: &Version) -> Result<()> {
    match (args.short, args.format.as_deref()) {
        (true, _) => line(COMPOSE_VERSION),
        (false, Some("json")) => {
            line(&Json::from(Object::new().with("version", format!("v{COMPOSE_VERSION}"))).compact())
        }
        _ => line(&format!(
            "Docker Compose version v{COMPOSE_VERSION} (the commands of rswarm {})",
            env!("CARGO_PKG_VERSION")
        )),
    }
}

pub fn describe_plugin() -> Result<()> {
    let description = (Object::new().with("SchemaVersion", "0.1.0"))
        .with("Vendor", "rswarm")
        .with("Version", format!("v{COMPOSE_VERSION}"))
        .with("ShortDescription", "Run compose projects on rswarm");
    line(&Json::from(description).compact())
}

pub fn link(args: &Link) -> Result<()> {
    let program =
        std::env::current_exe().map_err(|error| Error::Failed(format!("cannot find this program: {error}")))?;
    let links = folders(args)?.map(|folder| folder.join(PROGRAM));
    let is_own = |link: &Path| link.read_link().is_ok_and(|target| target.file_name() == program.file_name());
    if let Some(other) = links.iter().find(|link| !args.remove && link.symlink_metadata().is_ok() && !is_own(link)) {
        return Err(Error::Conflict(format!("{} is another program; rename it first", other.display())));
    }
    for link in links {
        let failed = |error: std::io::Error| Error::Failed(format!("cannot change {}: {error}", link.display()));
        if is_own(&link) {
            std::fs::remove_file(&link)
                .or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(error) })
                .map_err(failed)?;
        }
        if !args.remove {
            std::fs::create_dir_all(link.parent().unwrap_or(&link)).map_err(failed)?;
            std::os::unix::fs::symlink(&program, &link).map_err(failed)?;
            line(&link.display().to_string())?;
        }
    }
    if !args.remove {
        note("docker compose and docker-compose now act on rswarm, for all projects; to undo that, add --remove\n");
    }
    Ok(())
}

/// Returns the folder for programs, and one in which Docker's client looks before it finds the stock Compose.
fn folders(args: &Link) -> Result<[PathBuf; 2]> {
    let of_root = rustix::process::geteuid().is_root().then(|| PathBuf::from("/usr/local"));
    if let Some(prefix) = args.prefix.clone().or(of_root) {
        return Ok([prefix.join("bin"), prefix.join("lib/docker/cli-plugins")]);
    }
    let home = std::env::home_dir().ok_or_else(|| Error::Usage("there is no home folder; add --prefix".into()))?;
    Ok([home.join(".local/bin"), home.join(".docker/cli-plugins")])
}
