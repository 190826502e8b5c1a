//! A repository that a stack follows. Its credentials come from a secret, and not from a client.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use rswarm_dockerfile::GitUrl;

use super::git::{Git, authorization, basic};
use crate::Builder;
use crate::failure::Failure;
use crate::scratch::Scratch;

/// Dropping it deletes its files and credentials.
pub struct Repository {
    url: GitUrl,
    files: Scratch,
    private: Scratch,
    env: Vec<(&'static str, String)>,
}

/// The newest commit of a branch or tag.
pub struct Head {
    /// The full name, such as `refs/heads/main`.
    pub reference: String,
    pub commit: String,
}

/// The reason why a commit was not fetched.
#[derive(Debug, thiserror::Error)]
pub enum CheckoutError {
    /// Another attempt would only fill the disk again.
    #[error("the checkout has more than 1 GiB")]
    TooLarge,
    #[error(transparent)]
    Failed(#[from] Failure),
}

impl Builder {
    /// Prepares the access to a repository. For SSH, `credentials` are a private key. For HTTP, they are `USER:PASSWORD`
    /// or a token, and then optionally the certificates to trust. Without `host_keys`, an SSH server's key is accepted.
    ///
    /// # Errors
    /// If the address is invalid, or a file cannot be written.
    pub fn repository(&self, url: &str, credentials: &str, host_keys: &str) -> std::io::Result<Repository> {
        let url = GitUrl::of_repository(url).ok_or(std::io::ErrorKind::InvalidInput)?;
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

    /// Asks for the newest commit, without fetching it. `known` is the full name from an earlier answer, or empty. A
    /// short name means a branch rather than a tag.
    ///
    /// # Errors
    /// Returns git's message, or says that the branch is missing.
    pub async fn head(&self, known: &str) -> std::result::Result<Head, String> {
        let name = [known, &self.url.reference].into_iter().find(|name| !name.is_empty()).unwrap_or("HEAD");
        if name.len() >= 40 && name.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return Ok(Head { reference: name.to_owned(), commit: name.to_ascii_lowercase() });
        }
        let (git, peeled) = (Git { folder: self.root(), env: self.env.clone() }, format!("{name}^{{}}"));
        let list = git
            .run(&["ls-remote", "--", &self.url.remote, name, &peeled])
            .await
            .map_err(|failure| failure.to_string())?;
        let find =
            |wanted: String| list.lines().filter_map(|line| line.split_once('\t')).find(|(_, own)| *own == wanted);
        let mut names = ["", "refs/heads/", "refs/tags/"]
            .into_iter()
            .flat_map(|start| [format!("{start}{peeled}"), format!("{start}{name}")]);
        names
            .find_map(find)
            .map(|(commit, own)| Head { reference: own.trim_end_matches("^{}").to_owned(), commit: commit.to_owned() })
            .ok_or_else(|| format!("the repository is empty, or has no branch or tag {name}"))
    }

    /// Fetches the newest commit to the absolute path `place` within [`Self::root`]. Returns its id and the wanted folder.
    ///
    /// # Errors
    /// Returns git's message.
    pub async fn check_out(&self, head: &Head, place: &str) -> std::result::Result<(String, PathBuf), CheckoutError> {
        let folder = self.root().join(place.trim_start_matches('/'));
        fs::create_dir_all(&folder).map_err(Failure::from)?;
        let (git, url) = (
            Git { folder: &folder, env: self.env.clone() },
            GitUrl { reference: head.reference.clone(), ..self.url.clone() },
        );
        let commit = tokio::select! {
            commit = git.check_out(&url) => commit?,
            error = until_too_large(&folder) => return Err(error),
        };
        tokio::fs::remove_dir_all(folder.join(".git")).await.map_err(Failure::from)?;
        Ok((commit, Path::new(place).join(&self.url.subfolder)))
    }
}

/// Ends when a checkout takes too much of the disk, which the manager's log shares.
async fn until_too_large(folder: &Path) -> CheckoutError {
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
            Some(_) => return CheckoutError::TooLarge,
            None => return Failure::new("du cannot measure the checkout").into(),
        }
    }
}
