//! The sources and options of `COPY` and `ADD`.

use crate::command::CopyCommand;
use crate::expand::Expander;
use crate::lines::Heredoc;
use crate::plan::{Copy, CopySource, Source};
use crate::{Chmod, GitUrl, Patterns, names, run};

/// Expands an instruction that copies from `from` while the working directory is `dir`. Also returns its history line.
pub(crate) fn resolve(
    command: &CopyCommand,
    heredocs: &[Heredoc],
    from: &Source,
    dir: &str,
    expander: &mut Expander<'_>,
) -> Result<(Copy, String), String> {
    let mut option = |value: &Option<String>| {
        value
            .as_ref()
            .map(|value| expander.word(value))
            .transpose()
            .map(|value| value.filter(|value| !value.is_empty()))
    };
    let (owner, mode, checksum) = (option(&command.owner)?, option(&command.mode)?, option(&command.checksum)?);
    let (paths, destination) = (expander.words(&command.paths)?, expander.word(&command.destination)?);
    if checksum.is_some() && paths.len() != 1 {
        return Err("--checksum needs exactly one source".into());
    }
    Patterns::new(&command.excludes).map_err(|error| error.message)?;

    let mut history = vec![if command.is_add { "ADD" } else { "COPY" }.to_owned()];
    history.extend(command.keeps_parents.then(|| "--parents".to_owned()));
    history.extend(owner.iter().map(|owner| format!("--chown={owner}")));
    history.extend(mode.iter().map(|mode| format!("--chmod={mode}")));
    let mut sources = Vec::new();
    for path in paths {
        sources.push(source(command, &path, from, checksum.clone())?);
        history.push(path);
    }
    for heredoc in heredocs {
        let content = if heredoc.is_quoted { heredoc.content() } else { expander.heredoc(&heredoc.content())? };
        sources.push(CopySource::Text { name: run::file_name(heredoc)?.to_owned(), content });
        history.push(format!("<<{}", heredoc.name));
    }
    if sources.is_empty() {
        return Err("it needs a source and a destination".into());
    }

    let mut absolute = names::absolute(dir, &destination);
    if matches!(destination.rsplit('/').next(), Some("" | "." | "..")) && absolute != "/" {
        absolute.push('/');
    }
    history.extend([destination, "# buildkit".to_owned()]);
    let copy = Copy {
        sources,
        destination: absolute,
        owner,
        // As in BuildKit, `--chmod` turns `--link` off.
        is_link: command.is_link && mode.is_none(),
        mode: mode.map(|mode| mode.parse::<Chmod>()).transpose().map_err(|error| error.message)?,
        keeps_parents: command.keeps_parents,
        excludes: command.excludes.clone(),
    };
    Ok((copy, history.join(" ")))
}

fn source(command: &CopyCommand, path: &str, from: &Source, checksum: Option<String>) -> Result<CopySource, String> {
    // A context may be written as `github.com/…`, but here that is a folder.
    let repository = GitUrl::parse(path).filter(|_| !path.starts_with("github.com/"));
    let is_url = path.starts_with("http://") || path.starts_with("https://");
    if !command.is_add && (is_url || repository.is_some()) {
        return Err("a source cannot be a URL: use ADD".into());
    }
    if let Some(repository) = repository {
        return git(repository, command.keeps_git_dir, checksum);
    }
    if is_url {
        let is_valid =
            |checksum: &str| checksum.strip_prefix("sha256:").is_some_and(|hex| hex.len() == 64 && is_hex(hex));
        if let Some(checksum) = checksum.as_ref().filter(|checksum| !is_valid(checksum)) {
            return Err(format!("--checksum cannot be \"{checksum}\": use sha256: with 64 hexadecimal digits"));
        }
        return Ok(CopySource::Url { url: path.to_owned(), checksum, unpacks: command.unpacks == Some(true) });
    }
    if checksum.is_some() {
        return Err("--checksum needs a URL or a git repository as the source".into());
    }
    let pattern = match path.split_once("/./").filter(|_| command.keeps_parents) {
        Some((dropped, kept)) => {
            format!("{}/.{}", names::absolute("/", dropped).trim_end_matches('/'), names::absolute("/", kept))
        }
        None => names::absolute("/", path),
    };
    Ok(CopySource::Files { from: from.clone(), pattern, unpacks: command.unpacks.unwrap_or(command.is_add) })
}

/// Returns a git source. The query of its URL may give the same options as the flags of `ADD`.
fn git(repository: GitUrl, mut keeps_git_dir: bool, mut checksum: Option<String>) -> Result<CopySource, String> {
    let (remote, query) = repository.remote.split_once('?').unwrap_or((&repository.remote, ""));
    for parameter in query.split_terminator('&') {
        match parameter.split_once('=').unwrap_or((parameter, "true")) {
            ("keep-git-dir", "true" | "1") => keeps_git_dir = true,
            ("keep-git-dir", "false" | "0") if !keeps_git_dir => {}
            ("checksum" | "commit", id) if checksum.as_ref().is_none_or(|given| given == id) => {
                checksum = Some(id.into())
            }
            _ => {
                return Err(format!(
                    "\"{parameter}\" in a git URL is unknown or contradicts a flag: \
                     must be ref, branch, tag, subdir, checksum or keep-git-dir"
                ));
            }
        }
    }
    if let Some(checksum) = checksum.as_ref().filter(|checksum| checksum.is_empty() || !is_hex(checksum)) {
        return Err(format!("--checksum cannot be \"{checksum}\": use a commit id for a git repository"));
    }
    Ok(CopySource::Git { repository: GitUrl { remote: remote.to_owned(), ..repository }, keeps_git_dir, checksum })
}

fn is_hex(text: &str) -> bool {
    text.chars().all(|c| matches!(c, '0'..='9' | 'a'..='f'))
}
