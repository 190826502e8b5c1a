//! The demo's dashboard: `rswarm ui` on a manager, but in this machine's network, so that its browser reaches it.

use std::io::Write as _;
use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;
use std::time::Duration;

use super::cluster::{Cluster, DISKS};
use super::until;
use crate::{Result, sh};

const HOST: &str = "m2";
/// Default port of `rswarm ui`.
const PORT: u16 = 7380;
const TIMEOUT: Duration = Duration::from_secs(30);

/// Script that runs the command in its arguments, with files in the folder `$0` as its input and output. A link gives the
/// rights of root, so only root may read them.
const WITH_FILES: &str = r#"umask 077; mkfifo "$0/enter" && exec "$@" <> "$0/enter" > "$0/links""#;

/// Starts the dashboard, which ends with the lab. `args` are further arguments of `rswarm ui`. Returns the first link.
pub fn start(cluster: &Cluster, args: &[&str]) -> Result<String> {
    let folder = Path::new(DISKS).join(HOST);
    let (files, network) = (folder.display().to_string(), format!("--net=/proc/{}/ns/net", std::process::id()));
    let ui = [&["rswarm", "ui", "--no-open"], args].concat();
    println!("{HOST}$ {}", ui.join(" "));
    let spawn = ["spawn", HOST, "dashboard", "sh", "-c", WITH_FILES, &files, "nsenter", &network];
    cluster.lab(&[&spawn[..], &ui].concat())?;
    let link = await_link(&folder, 0)?;
    check(&link)?;
    Ok(link)
}

/// Returns an unused link.
pub fn new_link() -> Result<String> {
    press_enter(&Path::new(DISKS).join(HOST))
}

/// Checks that this machine gets the page of a link, without using the link up.
pub fn check(link: &str) -> Result<()> {
    let page = link.split_once('#').map_or(link, |(page, _)| page);
    let curl =
        ["--silent", "--show-error", "--fail", "--noproxy", "*", "--max-time", &TIMEOUT.as_secs().to_string(), page];
    sh::output(&mut sh::command("curl", &curl)).map(drop)
}

/// Prints a link, and the command for further ones. `xtask` is the beginning of that command.
pub fn show(link: &str, xtask: &str) {
    println!("\nThe dashboard: {link}");
    println!("This link works once, within an hour. For another one: {xtask} demo --link");
}

/// Returns the usual port of the dashboard, or a free one if that is in use.
pub fn free_port() -> Result<u16> {
    let bind = |port| TcpListener::bind((Ipv4Addr::LOCALHOST, port));
    Ok(bind(PORT).or_else(|_| bind(0))?.local_addr()?.port())
}

fn press_enter(folder: &Path) -> Result<String> {
    let known = links(folder)?.len();
    // If the pipe were opened only for writing, this would block after the dashboard has ended.
    writeln!(std::fs::File::options().read(true).write(true).open(folder.join("enter"))?)?;
    await_link(folder, known)
}

/// Waits for the link that follows the `known` ones.
fn await_link(folder: &Path, known: usize) -> Result<String> {
    let what = format!("the dashboard prints a link (its log is {})", folder.join("dashboard.log").display());
    let mut link = None;
    until(&what, TIMEOUT, || {
        link = links(folder)?.into_iter().nth(known);
        Ok(link.is_some())
    })?;
    Ok(link.unwrap_or_default())
}

fn links(folder: &Path) -> Result<Vec<String>> {
    let path = folder.join("links");
    let text = std::fs::read_to_string(&path).map_err(|error| format!("cannot read {}: {error}", path.display()))?;
    // The last line may be incomplete.
    Ok(text.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n')).map(str::to_owned).collect())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn each_request_gets_the_next_link_and_only_the_owner_reads_them() {
        let folder = std::env::temp_dir().join(format!("xtask-links-{}", std::process::id()));
        std::fs::create_dir_all(&folder).unwrap();
        let ui = "echo first; read -r line; echo second; read -r line; echo third";
        let mut child = sh::command("sh", &["-c", WITH_FILES]).arg(&folder).args(["sh", "-c", ui]).spawn().unwrap();
        let found = [await_link(&folder, 0), press_enter(&folder), press_enter(&folder)].map(Result::ok);
        child.kill().unwrap();
        child.wait().unwrap();
        let mode = folder.join("links").metadata().unwrap().permissions().mode();
        std::fs::remove_dir_all(&folder).unwrap();
        assert_eq!(found, ["first", "second", "third"].map(|link| Some(link.to_owned())));
        assert_eq!(mode & 0o777, 0o600);
    }
}
