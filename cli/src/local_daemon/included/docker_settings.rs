//! `import --from FILE`: copies the settings of Docker's daemon to `config.toml`. The daemon itself never reads
//! Docker's file, because both daemons may run on one host.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use rswarm_options::Converted;
use rswarm_types::machine::CONFIG_FILE;
use serde_json::{Map, Value};

use super::Daemon;
use crate::args::image_from::Import;
use crate::errors::{Error, Result};
use crate::files::{read_text, replace};
use crate::host::Host;
use crate::output::{line, out};

/// Adds the settings in Docker's file to this machine's `config.toml`, or only shows them with `--dry-run`.
///
/// # Errors
/// Returns an error if one of the two files cannot be read, or if `config.toml` cannot be written.
pub fn import(daemon: &Daemon, host: &Host, from: &Path, args: &Import) -> Result<()> {
    if args.image.archive.is_some() {
        return Err(Error::Usage("--from imports settings, and FILE imports an image: use only one of them".into()));
    }
    if !matches!(host, Host::Socket(_)) {
        return Err(Error::Usage(format!("--from FILE changes the settings of this machine, and not those of {host}")));
    }
    let unreadable = |path: &Path, why: String| Error::Failed(format!("{} cannot be read: {why}", path.display()));
    let text = read_text(from).map_err(|error| unreadable(from, error.to_string()))?;
    let given: Map<String, Value> = serde_json::from_str(&text).map_err(|error| unreadable(from, error.to_string()))?;
    let target = Path::new(CONFIG_FILE);
    let known = match read_text(target) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => String::new(),
        read => read.map_err(|error| unreadable(target, error.to_string()))?,
    };
    let Converted { lines, left_out } = (daemon.convert_docker_settings)(&given, &known)
        .map_err(|why| Error::Failed(format!("{CONFIG_FILE} is not valid: {why}")))?;
    let lines: String = lines.iter().map(|line| format!("{line}\n")).collect();
    if lines.is_empty() {
        line("Nothing to import")?;
    } else if args.dry_run {
        out(&format!("Would be added to {CONFIG_FILE}:\n{lines}"))?;
    } else {
        // Write the new settings first. At the end of the file, TOML would add them to the last `[TABLE]`.
        let written = write(target, &format!("{lines}{known}"));
        written.map_err(|error| Error::Failed(format!("{CONFIG_FILE} cannot be written: {error}")))?;
        out(&format!("Added to {CONFIG_FILE}:\n{lines}"))?;
    }
    if !left_out.is_empty() {
        line(&format!("Not imported:\n{}", left_out.join("\n")))?;
    }
    if !lines.is_empty() && !args.dry_run {
        line("To apply the settings, restart the daemon: systemctl restart rswarm")?;
    }
    Ok(())
}

/// Replaces the configuration file, completely or not at all. Its permissions stay, and so does a link to it.
fn write(path: &Path, text: &str) -> std::io::Result<()> {
    path.parent().map_or(Ok(()), std::fs::create_dir_all)?;
    let path = path.canonicalize().unwrap_or_else(|_| path.to_owned());
    let mode = std::fs::metadata(&path).map_or(0o644, |data| data.mode() & 0o777);
    replace(&path, text.as_bytes(), mode)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_is_replaced_as_a_whole_behind_its_link() {
        let dir = tempfile::tempdir().unwrap();
        let (file, link) = (dir.path().join("file"), dir.path().join("link"));
        replace(&file, b"old", 0o600).unwrap();
        std::os::unix::fs::symlink(&file, &link).unwrap();
        let reader = std::fs::File::open(&link).unwrap();
        write(&link, "new").unwrap();
        assert_eq!(std::io::read_to_string(reader).unwrap(), "old");
        assert_eq!((read_text(&file).unwrap().as_str(), file.metadata().unwrap().mode() & 0o777), ("new", 0o600));
    }
}
