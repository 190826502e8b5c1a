//! The address of a git repository, as a context or as a source of `ADD`.

use crate::names;

/// A git repository with the part of it to use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GitUrl {
    /// The address for `git fetch`. It never starts with `-`.
    pub remote: String,
    /// A branch, tag or commit. Empty means the default branch.
    pub reference: String,
    /// A relative path without `..`. Empty means the whole repository.
    pub subfolder: String,
}

impl GitUrl {
    /// Parses `REMOTE[#REFERENCE[:SUBFOLDER]]`. Returns `None` if `text` does not name a git repository.
    ///
    /// The query may also give `ref`, `branch`, `tag` and `subdir`. Other parameters stay in `remote`.
    pub fn parse(text: &str) -> Option<Self> {
        // In a build, other web addresses are archives or files.
        Self::read(text, ".git")
    }

    /// Like [`Self::parse`], for a text that can only be meant as a repository.
    pub fn of_repository(text: &str) -> Option<Self> {
        Self::read(text, "")
    }

    fn read(text: &str, web_suffix: &str) -> Option<Self> {
        let (address, fragment) = text.split_once('#').unwrap_or((text, ""));
        let (address, query) = address.split_once('?').unwrap_or((address, ""));
        let mut remote = match address.split_once("://") {
            Some(("http" | "https", rest)) if rest.contains('/') && rest.ends_with(web_suffix) => address.to_owned(),
            Some(("git" | "ssh", _)) => address.to_owned(),
            None if address.starts_with("github.com/") => format!("https://{address}"),
            None if is_ssh_address(address) => address.to_owned(),
            _ => return None,
        };
        let (reference, mut subfolder) = fragment.split_once(':').unwrap_or((fragment, ""));
        let mut reference = reference.to_owned();
        for parameter in query.split('&').filter(|parameter| !parameter.is_empty()) {
            match parameter.split_once('=') {
                Some(("ref", value)) => value.clone_into(&mut reference),
                Some(("branch", value)) => {
                    reference = format!("refs/heads/{}", value.trim_start_matches("refs/heads/"))
                }
                Some(("tag", value)) => reference = format!("refs/tags/{}", value.trim_start_matches("refs/tags/")),
                Some(("subdir", value)) => subfolder = value,
                _ => remote.extend([if remote.contains('?') { "&" } else { "?" }, parameter]),
            }
        }
        Some(Self { remote, reference, subfolder: names::absolute("/", subfolder)[1..].to_owned() })
    }
}

/// Returns whether `text` has the form `USER@HOST:PATH`.
fn is_ssh_address(text: &str) -> bool {
    let is_name = |name: &str, more: &str| {
        !name.is_empty()
            && !name.starts_with('-')
            && name.chars().all(|c| c.is_ascii_alphanumeric() || more.contains(c))
    };
    let login = text.split_once(':').and_then(|(login, _)| login.split_once('@'));
    login.is_some_and(|(user, host)| is_name(user, "-_") && is_name(host, "-."))
}
