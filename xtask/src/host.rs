//! The operating system of this machine, and whether the demo and the tests support it.

use std::path::Path;
use std::process::Command;

use crate::{Result, sh};

/// Variable that lets the commands try an unsupported system.
const ANY_SYSTEM: &str = "RSWARM_ANY_SYSTEM";

/// How to start the container that `.devcontainer/devcontainer.json` describes. It gets a target folder of its own,
/// because this machine's programs may not run in it.
const CONTAINER: &str = r#"Run the command in the container of .devcontainer/. Open this folder in an editor with dev containers, or type:

    docker build --tag rswarm-dev .devcontainer
    docker run --rm -it --privileged --cgroupns=host --init -v /tmp -v /var/lib/rswarm-lab \
        -v "$PWD:/rswarm" -v rswarm-target:/rswarm/target -w /rswarm rswarm-dev

Root in this container is root on Docker's host."#;

/// Content of `/etc/os-release`.
struct System(String);

/// Checks that the packages of this system have the names and versions that the demo and the tests expect.
///
/// # Errors
/// Returns an error that says what to do instead.
pub fn require_supported() -> Result<()> {
    obstacle().map_or(Ok(()), |why| Err(format!("this command {why}").into()))
}

/// Returns the end of a sentence that says why this system is not supported, and what to do instead.
pub fn obstacle() -> Option<String> {
    let system = System::own();
    let is_allowed = system.is_supported() || std::env::var(ANY_SYSTEM).is_ok_and(|value| value == "1");
    (!is_allowed).then(|| system.refusal(sh::has("apt-get")))
}

/// Checks that this system can download Debian's packages.
///
/// # Errors
/// Returns an error that says what to do instead.
pub fn require_apt() -> Result<()> {
    if sh::has("apt-get") { Ok(()) } else { Err(format!("this command {}", System::own().refusal(false)).into()) }
}

/// Returns a name such as `trixie`, if this system is Debian.
pub fn debian_release() -> Option<String> {
    let system = System::own();
    system.get("VERSION_CODENAME").filter(|_| system.get("ID") == Some("debian")).map(str::to_owned)
}

/// Moves a command's temporary files to a disk if `/tmp` is in memory, as on Debian 13.
///
/// Tests keep containers and volumes there, and that mount forbids devices and set-user-id programs.
pub fn keep_temporary_files_on_disk(command: &mut Command) {
    let kind = |folder: &Path| sh::output(sh::command("stat", &["--file-system", "--format=%T"]).arg(folder));
    let other = Path::new("/var/tmp");
    if kind(&std::env::temp_dir()).is_ok_and(|kind| kind.trim() == "tmpfs")
        && kind(other).is_ok_and(|kind| !["tmpfs", "overlayfs"].contains(&kind.trim()))
    {
        command.env("TMPDIR", other);
    }
}

impl System {
    fn own() -> System {
        // macOS has no such file.
        System(std::fs::read_to_string("/etc/os-release").unwrap_or_default())
    }

    fn get(&self, key: &str) -> Option<&str> {
        let value = self.0.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix('='))?;
        Some(value.trim_matches(['"', '\'']))
    }

    fn is_supported(&self) -> bool {
        matches!(self.get("ID").zip(self.get("VERSION_ID")), Some(("debian", "12" | "13") | ("ubuntu", "24.04")))
    }

    fn refusal(&self, has_apt: bool) -> String {
        let name = self.get("PRETTY_NAME").unwrap_or(std::env::consts::OS);
        let anyway = if has_apt { format!(" To try this system anyway, set {ANY_SYSTEM}=1.") } else { String::new() };
        format!("needs Debian 12, Debian 13 or Ubuntu 24.04, but this is {name}\n\n{CONTAINER}{anyway}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn three_systems_are_supported() {
        for (text, is_supported) in [
            ("VERSION_ID=\"12\"\nID=debian\n", true),
            ("VERSION_ID=\"13\"\nID=debian\n", true),
            ("ID_LIKE=debian\nID=ubuntu\nVERSION_ID=\"24.04\"\n", true),
            ("ID=ubuntu\nVERSION_ID=\"22.04\"\n", false),
            ("ID=debian\nVERSION_CODENAME=forky\n", false),
            ("ID=freebsd\nVERSION_ID=13\n", false),
            ("", false),
        ] {
            assert_eq!(System(text.to_owned()).is_supported(), is_supported, "{text}");
        }
    }

    #[test]
    fn the_refusal_names_the_system_and_offers_the_container() {
        let system = System("PRETTY_NAME=\"Arch Linux\"\nID=arch\n".to_owned());
        let text = system.refusal(false);
        assert!(text.contains("this is Arch Linux\n") && text.contains(".devcontainer"), "{text}");
        assert!(!text.contains(ANY_SYSTEM) && system.refusal(true).contains(ANY_SYSTEM));
    }
}
