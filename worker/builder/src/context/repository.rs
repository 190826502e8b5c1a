//! A repository that a stack follows. Its credentials come from a secret, and not from a client.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use rswarm_dockerfile::GitUrl;

use super::git::{Git, authorization, basic};
use crate::Builder;
use crate::failure::{Failure, Result};
use crate::scratch::Scratch;

/// Dropping it deletes its files and credentials.
pub struct Repository {
    url: GitUrl,
    files: Scratch,
    private: Scratch,
    env: Vec<(&'static str, String)>,
}

impl Builder {
    /// Prepares the access to a repository. For SSH, `credentials` are a private key. For HTTP, they are `USER:PASSWORD`
    /// or a token, and then optionally the certificates to trust. Without `host_keys`, an SSH server's key is accepted.
    ///
    /// # Errors
    /// If the address is invalid, or a file cannot be written.
    pub fn repository(&self, url: &str, credentials: &str, host_keys: &str) -> std::io::Result<Repository> {
        let url = GitUrl::parse(url).ok_or(std::io::ErrorKind::InvalidInput)?;
        let (files, private) = (self.0.scratch.folder()?, self.0.private.folder()?);
        fs::set_permissions(private.path(), fs::Permissions::from_mode(0o700))?;
        let write = |name: &str, text: &str| {
            let path = private.path().join(name);
            fs::write(&path, format!("{}\n", text.trim().replace('\r', "")))?;
            fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).map(|()| path.display().to_string())
        };
        let (login, pem) = credentials.split_at(credentials.find("-----BEGIN").unwrap_or(credentials.len()));
        let ssh = "ssh -F /dev/null -o BatchMode=yes -o IdentitiesOnly=yes -o GlobalKnownHostsFile=/dev/null -o LogLevel=error \
                   -o StrictHostKeyChecking=accept-new -o \"UserKnownHostsFile=$HOST_KEYS\" -i \"$KEY\"";
        let mut env = vec![
            ("GIT_SSH_COMMAND", ssh.into()),
            ("HOST_KEYS", write("known_hosts", host_keys)?),
            ("KEY", write("key", pem)?),
        ];
        if pem.contains("CERTIFICATE") {
            env.push(("GIT_SSL_CAINFO", write("roots", pem)?));
        }
        if let Some(login) = Some(login.trim()).filter(|login| !login.is_empty() && url.remote.starts_with("http")) {
            let (user, password) = login.split_once(':').unwrap_or(("x-access-token", login));
            env.extend(authorization(&url.remote, &basic(user, password)));
        }
        Ok(Repository { url, files, private, env })
    }
}

impl Repository {
    /// Returns the folder that contains nothing but the checkout.
    pub fn root(&self) -> &Path {
        self.files.path()
    }

    /// Returns the keys of the SSH servers that were seen so far.
    ///
    /// # Errors
    /// If their file cannot be read.
    pub fn host_keys(&self) -> std::io::Result<String> {
        fs::read_to_string(self.private.path().join("known_hosts"))
    }

    /// Asks for the newest commit, without fetching it.
    ///
    /// # Errors
    /// Returns git's message, or says that the branch is missing.
    pub async fn head(&self) -> std::result::Result<String, String> {
        let name = if self.url.reference.is_empty() { "HEAD" } else { &self.url.reference };
        if name.len() >= 40 && name.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return Ok(name.to_ascii_lowercase());
        }
        let (git, peeled) = (Git { folder: self.root(), env: self.env.clone() }, format!("{name}^{{}}"));
        let list = git
            .run(&["ls-remote", "--", &self.url.remote, name, &peeled])
            .await
            .map_err(|failure| failure.to_string())?;
        let find =
            |wanted: String| list.lines().filter_map(|line| line.split_once('\t')).find(|(_, own)| *own == wanted);
        let mut names = ["", "refs/tags/", "refs/heads/"]
            .into_iter()
            .flat_map(|start| [format!("{start}{peeled}"), format!("{start}{name}")]);
        names
            .find_map(find)
            .map(|(commit, _)| commit.to_owned())
            .ok_or_else(|| format!("the repository is empty, or has no branch or tag {name}"))
    }

    /// Fetches the newest commit to the absolute path `place` within [`Self::root`]. Returns its id and the wanted folder.
    ///
    /// # Errors
    /// Returns git's message.
    pub async fn check_out(&self, place: &str) -> std::result::Result<(String, PathBuf), String> {
        let folder = self.root().join(place.trim_start_matches('/'));
        let commit: Result<String> = async {
            fs::create_dir_all(&folder)?;
            let git = Git { folder: &folder, env: self.env.clone() };
            let commit = tokio::select! {
                commit = git.check_out(&self.url) => commit?,
                failure = until_too_large(&folder) => return Err(failure),
            };
            tokio::fs::remove_dir_all(folder.join(".git")).await.map(|()| commit).map_err(Failure::from)
        }
        .await;
        Ok((commit.map_err(|failure| failure.to_string())?, Path::new(place).join(&self.url.subfolder)))
    }
}

/// Ends when a checkout takes too much of the disk, which the manager's log shares.
async fn until_too_large(folder: &Path) -> Failure {
    const KIB_MAX: u64 = 1 << 20;
    loop {
        tokio::time::sleep(std::time::Duration::from_secs(1)).await;
        // Files come and go meanwhile, so the exit code says nothing.
        let output = tokio::process::Command::new("du").arg("-sk").arg(folder).kill_on_drop(true).output().await;
        match output
            .ok()
            .and_then(|output| String::from_utf8_lossy(&output.stdout).split_whitespace().next()?.parse().ok())
        {
            Some(0..=KIB_MAX) => {}
            Some(_) => return Failure::new("the checkout has more than 1 GiB"),
            None => return Failure::new("du cannot measure the checkout"),
        }
    }
}
