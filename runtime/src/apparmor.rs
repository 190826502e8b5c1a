//! Loads and selects AppArmor profiles for containers, if the kernel supports AppArmor.

use std::ffi::OsStr;
use std::fs;
use std::io::{self, ErrorKind, Write};
use std::path::Path;
use std::process::{Command, Stdio};

use rswarm_types::spec::container::UNCONFINED;

/// Name of the profile in `apparmor.profile`.
const NAME: &str = "rswarm-default";
/// Docker's name for the default profile.
const DOCKERS: &str = "docker-default";
const PROFILE: &str = include_str!("apparmor.profile");
/// Selects the rules of an older kernel version. Without it, newer kernels also restrict operations that the profile
/// does not mention. Older parsers have neither this file nor this statement.
const ABI: &str = "/etc/apparmor.d/abi/3.0";
const PARSER: &str = "apparmor_parser";

/// Returns the profile for a container, where `wanted` is the requested one. Returns `None` if the kernel does not
/// support AppArmor, or if this host is itself a container, whose profiles are controlled by its host (as in Docker,
/// even for explicitly requested profiles).
///
/// # Errors
///
/// If the profile does not exist, or the default profile cannot be loaded.
pub(crate) fn of_container(wanted: &str, is_privileged: bool) -> io::Result<Option<String>> {
    if wanted == UNCONFINED || wanted.is_empty() && is_privileged {
        return Ok(None);
    }
    let Some(loaded) = loaded()? else { return Ok(None) };
    match wanted {
        "" | DOCKERS => Ok(ensure(&loaded)?.map(str::to_owned)),
        name if is_loaded(&loaded, name) => Ok(Some(name.to_owned())),
        name => Err(io::Error::new(ErrorKind::NotFound, format!("profile \"{name}\" is not loaded on this node"))),
    }
}

/// Returns a warning if the kernel has AppArmor, but containers get no profile.
#[must_use]
pub fn apparmor_warning() -> Option<String> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let is_fine =
        is_loaded(&loaded().ok()??, NAME) || std::env::split_paths(&path).any(|folder| folder.join(PARSER).is_file());
    (!is_fine).then(|| {
        format!("containers run without an AppArmor profile, because {PARSER} is missing; install the package apparmor")
    })
}

/// Returns the kernel's list of profiles, if AppArmor is active.
fn loaded() -> io::Result<Option<String>> {
    let enabled = fs::read_to_string("/sys/module/apparmor/parameters/enabled").unwrap_or_default();
    let Ok(loaded) = crate::proc::text("/sys/kernel/security/apparmor/profiles") else { return Ok(None) };
    let counts = enabled.starts_with('Y') && !is_in_container(&fs::read("/proc/1/environ")?);
    Ok(counts.then_some(loaded))
}

/// Loads the default profile if it is missing, for example because the host's profiles were reloaded. Returns `None` if
/// the host has no program for this.
fn ensure(loaded: &str) -> io::Result<Option<&'static str>> {
    if is_loaded(loaded, NAME) {
        return Ok(Some(NAME));
    }
    match parse(["--replace"]) {
        Ok(()) => Ok(Some(NAME)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// Returns whether this host is a container. systemd, LXC and others set a variable in its first process.
fn is_in_container(environment: &[u8]) -> bool {
    environment.split(|byte| *byte == 0).any(|variable| variable.starts_with(b"container="))
}

/// Returns whether a profile is in the kernel's list, which has lines such as `rswarm-default (enforce)`.
fn is_loaded(profiles: &str, name: &str) -> bool {
    // Names can contain spaces.
    profiles.lines().any(|line| line.rsplit_once(" (").is_some_and(|(known, _)| known == name))
}

/// Loads the profile with the parser, without its cache.
fn parse(arguments: impl IntoIterator<Item = impl AsRef<OsStr>>) -> io::Result<()> {
    let abi = if Path::new(ABI).exists() { "abi <abi/3.0>,\n" } else { "" };
    let mut command = Command::new(PARSER);
    command.arg("--skip-cache").args(arguments).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
    let mut parser = command.spawn()?;
    if let Some(mut input) = parser.stdin.take() {
        input.write_all(format!("{abi}{PROFILE}").as_bytes())?;
    }
    let done = parser.wait_with_output()?;
    if done.status.success() {
        return Ok(());
    }
    let words = String::from_utf8_lossy(&done.stderr);
    Err(io::Error::other(format!("{PARSER}: {}: {}", done.status, words.trim())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn apparmor_accepts_the_profile() {
        parse(["--skip-kernel-load"]).unwrap();
    }

    #[test]
    fn a_loaded_profile_is_found_by_its_whole_name() {
        assert!(is_loaded("docker-default (enforce)\nrswarm-default (enforce)\n", NAME));
        assert!(is_loaded("my own (complain)\n", "my own"));
        assert!(!is_loaded("rswarm-default-2 (enforce)\nold//rswarm-default (complain)\n", NAME));
        assert!(is_in_container(b"PATH=/bin\0container=lxc\0") && !is_in_container(b"in_container=1\0"));
    }
}
