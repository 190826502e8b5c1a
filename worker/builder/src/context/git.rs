//! Clones git repositories for `ADD` and for contexts, with the node's own `git` program.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rswarm_api::pb::open_channel::Wants;
use rswarm_dockerfile::{Access, GitUrl};
use rswarm_image::{Merged, without_password};
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::process::Command;

use crate::build::Build;
use crate::failure::{Failure, Result, blocking};
use crate::limits::SECRET_BYTES_MAX;
use crate::progress::StepLog;
use crate::run::agent::Agent;
use crate::scratch::Scratch;

/// Exit code of a shell that cannot find a program.
const NOT_FOUND: i32 = 127;
/// Variables of the daemon that git gets. Its other settings, such as passwords, are not for the clients of builds.
const INHERITED: [&str; 7] = ["PATH", "http_proxy", "https_proxy", "no_proxy", "HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY"];

/// The files of a commit.
pub struct Checkout {
    pub scratch: Scratch,
    /// The requested folder of the repository.
    pub folder: PathBuf,
    pub commit: String,
}

pub(super) struct Git<'a> {
    pub folder: &'a Path,
    pub env: Vec<(&'static str, String)>,
}

/// Kills git's helpers, such as ssh, when a build is cancelled.
struct ProcessGroup(Option<Pid>);

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        if let Some(leader) = self.0 {
            let _ = kill_process_group(leader, Signal::KILL);
        }
    }
}

impl Git<'_> {
    pub async fn run(&self, args: &[&str]) -> Result<String> {
        let mut command = Command::new("/bin/sh");
        // The modes of the files must not depend on the daemon's umask.
        command.args(["-c", "umask 022 && exec git \"$@\"", "git"]).args(args).current_dir(self.folder);
        command.env_clear().envs(INHERITED.iter().filter_map(|name| Some((name, std::env::var_os(name)?))));
        command.envs([
            ("GIT_TERMINAL_PROMPT", "0"),
            ("GIT_CONFIG_NOSYSTEM", "1"),
            ("HOME", "/dev/null"),
            ("LC_ALL", "C"),
        ]);
        // Other protocols would read files of this node or run programs.
        command.env("GIT_ALLOW_PROTOCOL", "http:https:ssh:git").envs(self.env.iter().cloned());
        let mut child =
            command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).process_group(0).spawn()?;
        let mut group = ProcessGroup(child.id().and_then(|id| Pid::from_raw(i32::try_from(id).ok()?)));
        let (stdout, stderr) = tokio::try_join!(limited(child.stdout.take()), limited(child.stderr.take()))?;
        let output = std::process::Output { status: child.wait().await?, stdout, stderr };
        group.0 = None;
        match output.status.code() {
            Some(0) => Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned()),
            Some(NOT_FOUND) => Err(Failure::new("git is not installed on this node")),
            _ => Err(Failure::new(without_logins(String::from_utf8_lossy(&output.stderr).trim()))),
        }
    }

    /// Checks out a branch, tag or commit, and returns the commit's id.
    pub async fn check_out(&self, repository: &GitUrl) -> Result<String> {
        let reference = if repository.reference.is_empty() { "HEAD" } else { &repository.reference };
        if reference.starts_with('-') || reference.contains([':', '*', '+']) {
            return Err(Failure::invalid(format!("\"{reference}\" is not a branch, tag or commit")));
        }
        let fetch_one = ["fetch", "--quiet", "--depth=1", "origin", reference];
        self.init(&repository.remote, "sha1").await?;
        let mut fetched = self.run(&fetch_one).await;
        // A repository needs the hash of its server. Asking first would cost every clone a second connection.
        if fetched.is_err() && self.has_sha256(reference).await? {
            fs::remove_dir_all(self.folder.join(".git"))?;
            self.init(&repository.remote, "sha256").await?;
            fetched = self.run(&fetch_one).await;
        }
        // Simple web servers cannot send a single commit, and no server accepts an abbreviated commit id.
        let mut wanted = "FETCH_HEAD";
        if fetched.is_err()
            && let Err(failure) = self.run(&["fetch", "--quiet", "origin", reference]).await
        {
            if !reference.bytes().all(|byte| byte.is_ascii_hexdigit()) {
                return Err(failure);
            }
            self.run(&["fetch", "--quiet", "--tags", "origin"]).await?;
            wanted = reference;
        }
        self.run(&["checkout", "--quiet", "--detach", wanted]).await?;
        self.run(&["submodule", "update", "--quiet", "--init", "--recursive"]).await?;
        // The image must not contain a password from the URL.
        self.run(&["remote", "set-url", "--", "origin", &public_url(&repository.remote)]).await?;
        fs::remove_file(self.folder.join(".git/FETCH_HEAD"))?;
        self.run(&["rev-parse", "HEAD"]).await
    }

    async fn init(&self, remote: &str, hash: &str) -> Result<()> {
        // Old versions of git ignore the variable, but would refuse `--object-format`.
        let env = vec![("GIT_DEFAULT_HASH", hash.to_owned())];
        Git { folder: self.folder, env }.run(&["init", "--quiet"]).await?;
        self.run(&["remote", "add", "--", "origin", remote]).await.map(drop)
    }

    /// Returns whether the server names its commits with SHA-256.
    async fn has_sha256(&self, reference: &str) -> Result<bool> {
        const DIGITS: usize = 64;
        let list = self.run(&["ls-remote", "origin", "HEAD", reference]).await?;
        Ok(list.split_whitespace().next().unwrap_or(reference).len() == DIGITS)
    }
}

/// Reads one of git's outputs, whose size the server decides.
async fn limited(pipe: Option<impl AsyncRead + Unpin>) -> Result<Vec<u8>> {
    const BYTES_MAX: u64 = 1 << 20;
    let mut bytes = Vec::new();
    if let Some(pipe) = pipe
        && pipe.take(BYTES_MAX).read_to_end(&mut bytes).await? as u64 == BYTES_MAX
    {
        return Err(Failure::new("the server's answer has more than 1 MiB"));
    }
    Ok(bytes)
}

/// Removes the login and the query from each address in a message. Those of submodules can contain tokens.
fn without_logins(message: &str) -> String {
    let clean = |word: &str| {
        let Some((start, rest)) = word.split_once("://") else { return word.to_owned() };
        let rest = rest.rsplit_once('@').map_or(rest, |(_, server)| server);
        let (address, query) = rest.split_once('?').unwrap_or((rest, ""));
        let end = query.find(|c: char| c.is_whitespace() || "'\")".contains(c)).unwrap_or(query.len());
        format!("{start}://{address}{}", &query[end..])
    };
    message.split_inclusive(char::is_whitespace).map(clean).collect()
}

fn public_url(remote: &str) -> String {
    if remote.starts_with("http") { without_password(remote) } else { remote.to_owned() }
}

/// Returns the settings that make git log in to a web server with the secret `GIT_AUTH_TOKEN` or `GIT_AUTH_HEADER`, as
/// BuildKit does.
async fn login(build: &Build, remote: &str) -> Result<Vec<(&'static str, String)>> {
    let url = without_password(remote);
    let host = url.split('/').nth(2).unwrap_or_default();
    for id in [
        format!("GIT_AUTH_HEADER.{host}"),
        format!("GIT_AUTH_TOKEN.{host}"),
        "GIT_AUTH_HEADER".into(),
        "GIT_AUTH_TOKEN".into(),
    ] {
        let Some(secret) = build.client.ask(Wants::Secret(id.clone()), SECRET_BYTES_MAX).await? else { continue };
        let secret = String::from_utf8_lossy(&secret).trim().to_owned();
        let value = if id.contains("_TOKEN") { basic("x-access-token", &secret) } else { secret };
        return Ok(authorization(remote, &value));
    }
    Ok(Vec::new())
}

pub(super) fn basic(user: &str, password: &str) -> String {
    format!("Basic {}", STANDARD.encode(format!("{user}:{password}")))
}

/// Returns the variables that make git send this header to one server. Arguments would appear in the list of processes.
pub(super) fn authorization(remote: &str, value: &str) -> Vec<(&'static str, String)> {
    let server = without_password(remote).split('/').take(3).collect::<Vec<_>>().join("/");
    vec![
        ("GIT_CONFIG_COUNT", "1".into()),
        ("GIT_CONFIG_KEY_0", format!("http.{server}/.extraheader")),
        ("GIT_CONFIG_VALUE_0", format!("Authorization: {value}")),
    ]
}

pub async fn clone(build: &Build, repository: &GitUrl, keeps_git_dir: bool, log: &StepLog) -> Result<Checkout> {
    let (scratch, private) = (build.shared.scratch.folder()?, build.shared.private.folder()?);
    let shown = format!("cloning {}", public_url(&repository.remote));
    log.transfer(&shown, 0, 0);
    let mut git = Git { folder: scratch.path(), env: Vec::new() };
    let mut agent = None;
    if repository.remote.starts_with("http") {
        git.env = login(build, &repository.remote).await?;
    } else if !repository.remote.starts_with("git://") {
        let socket = private.path().join("agent");
        agent = Agent::open(&build.client, "default", &socket, Access { uid: 0, gid: 0, mode: 0o600 }).await?;
        // Only the client's keys are offered, not those of this node. Like BuildKit, accept any key of the server.
        let ssh = "ssh -F /dev/null -o BatchMode=yes -o IdentityFile=/dev/null -o UserKnownHostsFile=/dev/null -o StrictHostKeyChecking=no";
        git.env = vec![("SSH_AUTH_SOCK", socket.display().to_string()), ("GIT_SSH_COMMAND", ssh.into())];
    }
    let commit = tokio::select! {
        commit = git.check_out(repository) => commit,
        never = Agent::serve_all(agent.as_slice()) => match never {},
    };
    let commit = commit
        .map_err(|failure| Failure::new(format!("cannot clone {}: {failure}", public_url(&repository.remote))))?;
    log.done(&shown, 0);
    let subfolder = repository.subfolder.clone();
    blocking(move || {
        if !keeps_git_dir {
            fs::remove_dir_all(scratch.path().join(".git"))?;
        }
        let files = Merged::open(&[scratch.path().to_owned()])?;
        if !files.is_folder(Path::new(&subfolder))? {
            return Err(Failure::new(format!("the repository has no folder \"{subfolder}\"")));
        }
        Ok(Checkout { folder: scratch.path().join(files.resolve(Path::new(&subfolder))?), scratch, commit })
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_loses_the_logins_in_its_addresses() {
        let message =
            "fatal: clone of 'http://me:p@ss/w@git.test/lib.git' into 'lib' failed\nsee https://git.test/a?token=x now";
        let wanted = "fatal: clone of 'http://git.test/lib.git' into 'lib' failed\nsee https://git.test/a now";
        assert_eq!(without_logins(message), wanted);
    }
}
