//! Reads compose files from this machine, and runs `stack config`.

use std::io::Read;
use std::path::{Path, PathBuf};

use rswarm_client::deploy::Folder;
use rswarm_client::project_files;
use rswarm_stack::{Compose, ComposeFile, Home, Input, StackError};
use rswarm_types::sort::CollectExt;
use tonic::Status;

use crate::args::stack::{Config, Files};
use crate::commands::image::credentials;
use crate::errors::{Error, Result, shortened};
use crate::output::{note, out};

/// Maximum size of a file in bytes. The parser has its own, lower limit for the text.
const FILE_BYTES_MAX: u64 = 8 << 20;
/// Maximum number of bytes to count beyond [`FILE_BYTES_MAX`], so that the error message can name the size of the file.
/// The limit is necessary because a pipe may never end.
const REST_BYTES_MAX: u64 = 1 << 30;

pub fn compose_files(paths: &[PathBuf]) -> Result<Vec<ComposeFile>> {
    paths.iter().map(compose_file).collect()
}

fn compose_file(path: &PathBuf) -> Result<ComposeFile> {
    let failed = |error| Error::Failed(format!("compose file {} cannot be read: {error}", path.display()));
    let here = std::env::current_dir().map_err(failed)?;
    if path.as_os_str() == "-" {
        let bytes = read_all(std::io::stdin().lock()).map_err(failed)?;
        return Ok(ComposeFile { path: path.clone(), dir: here, bytes });
    }
    let bytes = read(path).map_err(failed)?;
    let full = here.join(path);
    Ok(ComposeFile { path: path.clone(), dir: full.parent().map_or(here, Path::to_owned), bytes })
}

pub fn read(path: &Path) -> std::io::Result<Vec<u8>> {
    read_all(std::fs::File::open(path)?)
}

/// Reads a file. If it is too large, the error contains its whole size.
fn read_all(mut file: impl Read) -> std::io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    file.by_ref().take(FILE_BYTES_MAX).read_to_end(&mut bytes)?;
    match std::io::copy(&mut file.take(REST_BYTES_MAX), &mut std::io::sink())? {
        0 => Ok(bytes),
        rest => {
            let (size, limit) = (FILE_BYTES_MAX + rest, rswarm_stack::FILE_BYTES_MAX);
            let or_more = if rest == REST_BYTES_MAX { " or more" } else { "" };
            Err(std::io::Error::other(format!("it has {size} bytes{or_more}; the limit is {limit}")))
        }
    }
}

/// Passes the compose files to `load`. With `home`, they have Compose's meaning.
pub fn with_files<T>(
    name: &str,
    folder: &Folder,
    home: Option<Home>,
    load: impl FnOnce(&Input<'_>) -> std::result::Result<T, Vec<StackError>>,
) -> Result<T> {
    let compose = home.map(|home| Compose { home, look: &project_files::look, pack: &project_files::pack });
    load(&folder.input(name, compose.as_ref(), &read)).map_err(file_errors)
}

/// Returns a project with the variables of this process.
pub fn folder(args: &Files, files: &[ComposeFile]) -> Folder {
    // Skip variables that are not valid UTF-8, because `${…}` can only insert text.
    let env = std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
        .collect_tree();
    Folder {
        files: files.to_vec(),
        env_files: args.env_file.clone(),
        profiles: args.profile.clone(),
        selected: Vec::new(),
        is_strict: args.strict,
        env,
        is_checkout: false,
    }
}

pub fn file_errors(errors: Vec<StackError>) -> Error {
    Error::Several(errors.into_iter().map(|e| Error::Usage(e.to_string())).collect())
}

/// Returns the user's login for the registry of an image.
pub fn login(image: &str) -> std::result::Result<String, Status> {
    credentials(image).map_err(|error| match error {
        Error::Usage(why) => Status::invalid_argument(why),
        other => Status::unknown(other.to_string()),
    })
}

/// Runs `stack config`.
pub fn config(args: &Config) -> Result<()> {
    let is_interpolated = !args.skip_interpolation;
    let home = args.files.compose.then(|| Home { is_here: true, node_name: "this node".into(), ..Home::default() });
    let folder = folder(&args.files, &compose_files(&args.files.compose_file)?);
    let project = with_files("stack", &folder, None, |input| Ok(rswarm_stack::project_name(input)))?;
    let name = project.filter(|name| args.files.compose && !name.is_empty()).unwrap_or_else(|| "stack".to_owned());
    let config = with_files(&name, &folder, home, |input| rswarm_stack::config(input, is_interpolated))?;
    config.warnings.iter().for_each(|warning| note(&shortened(&format!("{warning}\n"))));
    out(&config.text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_is_too_large_is_refused_with_its_own_size() {
        assert_eq!(read_all(std::io::repeat(b' ').take(FILE_BYTES_MAX)).unwrap().len() as u64, FILE_BYTES_MAX);
        let error = read_all(std::io::repeat(b' ').take(40_000_000)).unwrap_err();
        assert_eq!(error.to_string(), "it has 40000000 bytes; the limit is 4194304");
    }
}
