//! Parses a compose project that a user has uploaded. It never reads this machine's files or environment.

use std::collections::BTreeMap;
use std::io;
use std::path::{Component, Path, PathBuf};

use rswarm_stack::{ComposeFile, Input, Stack, StackError};
use rswarm_types::sort::CollectExt;
use rswarm_types::spec::MountKind;

/// The parser needs an absolute folder for relative paths. This one exists nowhere, and it is deep enough that paths
/// with `..` stay below [`ROOT`].
const FOLDER: &str = "/.uploaded/-/-/-/-/-/-/-/-";
const ROOT: &str = "/.uploaded";

/// The files and variables of a compose project.
#[derive(Clone, Default)]
pub struct Upload {
    /// Names of the compose files among `files`. Later ones override earlier ones.
    pub compose: Vec<String>,
    /// All files, by their paths as the compose files write them: `.env`, `keys/payment.key`.
    pub files: BTreeMap<String, Vec<u8>>,
    /// The values for `${…}`. They take precedence over `.env`.
    pub variables: BTreeMap<String, String>,
}

/// Converts an upload to the stack with this name.
///
/// # Errors
/// Returns all errors in the files. A file that was not uploaded is an error, and so is a bind mount with a relative
/// path, because no node has the upload's folder.
pub fn load(name: &str, upload: &Upload) -> Result<Stack, Vec<StackError>> {
    let error = |message| StackError { location: None, message };
    let files: BTreeMap<PathBuf, &Vec<u8>> =
        upload.files.iter().map(|(name, bytes)| (full(name), bytes)).collect_tree();
    let read = |path: &Path| {
        let bytes = files.get(&full(path)).map(|bytes| bytes.to_vec());
        bytes.ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, "it is not among the uploaded files"))
    };
    let mut compose = Vec::new();
    for name in &upload.compose {
        let bytes = read(Path::new(name)).map_err(|why| vec![error(format!("cannot read {name}: {why}"))])?;
        let dir = full(name).parent().map_or_else(|| FOLDER.into(), Path::to_owned);
        compose.push(ComposeFile { path: name.into(), dir, bytes });
    }
    let input = Input {
        name,
        files: &compose,
        env_files: &[],
        profiles: &[],
        is_strict: false,
        compose: None,
        env: &upload.variables,
        read: &read,
    };
    let mut stack = rswarm_stack::load(&input).map_err(|errors| {
        errors.into_iter().map(|one| StackError { message: relative(&one.message), ..one }).collect::<Vec<_>>()
    })?;
    let mut errors = Vec::new();
    for spec in &stack.services {
        let binds = spec.task.container.mounts.iter().filter(|mount| mount.kind == MountKind::Bind);
        for mount in binds.filter(|mount| Path::new(&mount.source).starts_with(ROOT)) {
            errors.push(error(format!(
                "service {}: the bind mount at {} has a relative source; use an absolute path on the nodes, a volume \
                 or a config",
                spec.name, mount.target
            )));
        }
    }
    stack.warnings = stack.warnings.iter().map(|warning| relative(warning)).collect();
    if errors.is_empty() { Ok(stack) } else { Err(errors) }
}

/// Returns the absolute form of a path, without `.` and `..`.
fn full(path: impl AsRef<Path>) -> PathBuf {
    let mut full = PathBuf::new();
    for part in Path::new(FOLDER).join(path).components() {
        if part == Component::ParentDir {
            full.pop();
        } else {
            full.push(part);
        }
    }
    full
}

/// Removes the made-up folder from a message.
fn relative(message: &str) -> String {
    message.replace(&format!("{FOLDER}/"), "")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn upload(compose: &str, others: &[(&str, &str)]) -> Upload {
        let mut files = BTreeMap::from([("compose.yml".to_owned(), compose.as_bytes().to_vec())]);
        files.extend(others.iter().map(|(name, text)| (name.to_string(), text.as_bytes().to_vec())));
        Upload { compose: vec!["compose.yml".into()], files, variables: BTreeMap::new() }
    }

    fn refusal(compose: &str) -> String {
        load("shop", &upload(compose, &[])).unwrap_err().iter().map(ToString::to_string).collect()
    }

    #[test]
    fn files_and_variables_come_from_the_upload() {
        let compose = "services: {web: {image: 'web:${TAG}-${KIND}', secrets: [key]}}\n\
                       secrets: {key: {file: ../keys/key}}\n";
        let mut upload = upload(compose, &[(".env", "TAG=1\nKIND=slim\n"), ("./../keys/key", "sesame")]);
        upload.variables.insert("TAG".into(), "2".into());
        let stack = load("shop", &upload).unwrap();
        assert_eq!(stack.services[0].task.container.image, "web:2-slim");
        assert_eq!(&*stack.payloads[0].content.bytes, b"sesame");
    }

    #[test]
    fn the_files_of_this_machine_are_not_read() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("planted.yml");
        std::fs::write(&path, "services: {web: {image: planted}}\n").unwrap();
        for compose in [
            "services: {web: {image: web, secrets: [key]}}\nsecrets: {key: {file: 'FILE'}}",
            "services: {web: {image: web, env_file: 'FILE'}}",
            "services: {web: {image: web, label_file: 'FILE'}}",
            "services: {web: {extends: {service: web, file: 'FILE'}}}",
            "include: ['FILE']",
        ] {
            let text = refusal(&compose.replace("FILE", path.to_str().unwrap()));
            assert!(text.contains("it is not among the uploaded files"), "{compose}: {text}");
        }
    }

    #[test]
    fn the_environment_of_this_process_is_not_read() {
        assert!(std::env::var_os("PATH").is_some());
        let compose = "services: {web: {image: web, environment: [PATH, 'A=${PATH:-unset}']}}";
        let env = load("shop", &upload(compose, &[])).unwrap().services.remove(0).task.container.env;
        assert!(env.contains(&"A=unset".to_owned()) && !env.concat().contains('/'), "{env:?}");
    }

    #[test]
    fn a_bind_mount_needs_an_absolute_source() {
        let compose = |source: &str| format!("services: {{web: {{image: web, volumes: ['{source}:/data']}}}}");
        for source in [".", "./html", "../../html", "~/html"] {
            let text = refusal(&compose(source));
            assert!(text.contains("the bind mount at /data has a relative source"), "{source}: {text}");
        }
        assert!(load("shop", &upload(&compose("/srv/html"), &[])).is_ok());
    }
}
