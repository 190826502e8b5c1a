//! Opens pages in the user's browser.

use std::ffi::{OsStr, OsString};
use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use tokio::process::Command;

use crate::files;

/// The program that opens pages.
pub struct Browser(OsString);

impl Browser {
    /// Returns the program in `BROWSER`, or else that of the desktop. Without a desktop, `xdg-open` would start a
    /// browser for terminals, which cannot show the dashboard.
    pub fn find() -> Option<Self> {
        let set = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty());
        let of_desktop = || match cfg!(target_os = "macos") {
            // A Mac always has a desktop, but a user who has logged in over SSH does not see it.
            true => set("SSH_CONNECTION").is_none().then(|| "open".into()),
            false => set("DISPLAY").or_else(|| set("WAYLAND_DISPLAY")).map(|_| "xdg-open".into()),
        };
        set("BROWSER").or_else(of_desktop).map(Self)
    }

    /// Starts the browser with a URL or a file, and does not wait for it. All users of this machine can see `page`.
    ///
    /// # Errors
    /// Returns an error if the program does not start.
    pub fn open(&self, page: &OsStr) -> io::Result<()> {
        let mut command = Command::new(&self.0);
        command.arg(page).env_remove(crate::token::VARIABLE);
        // In its own group, the browser survives a Ctrl-C for this command.
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).process_group(0);
        command.spawn().map(drop).map_err(|error| io::Error::other(format!("{}: {error}", self.0.display())))
    }
}

/// A private file that leads a browser to a secret link, which other users could read in the browser's arguments.
/// Dropping it removes the file.
pub struct Redirect(PathBuf);

impl Redirect {
    /// # Errors
    /// Returns an error if the folder cannot be written.
    pub fn new(folder: &Path, link: &str) -> io::Result<Self> {
        let link = link.replace('&', "&amp;").replace('"', "&quot;");
        let page =
            format!("<!doctype html><title>rswarm</title><meta http-equiv=\"refresh\" content=\"0;url={link}\">\n");
        let path = folder.join(format!("rswarm-ui-{}.html", std::process::id()));
        files::replace(&path, page.as_bytes(), 0o600)?;
        Ok(Self(path))
    }

    pub fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for Redirect {
    fn drop(&mut self) {
        // Ignore errors: only the user can read the file, and its link ends with this command.
        let _ = std::fs::remove_file(&self.0);
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn the_file_with_a_link_is_private_and_is_removed() {
        let folder = tempfile::tempdir().unwrap();
        let redirect = Redirect::new(folder.path(), "http://127.0.0.1:1/#a=\"b\"&c").unwrap();
        let text = std::fs::read_to_string(redirect.path()).unwrap();
        assert!(text.contains("\"0;url=http://127.0.0.1:1/#a=&quot;b&quot;&amp;c\""), "{text}");
        assert_eq!(redirect.path().metadata().unwrap().permissions().mode() & 0o777, 0o600);
        drop(redirect);
        assert_eq!(folder.path().read_dir().unwrap().count(), 0);
    }
}
