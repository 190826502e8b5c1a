//! The parts of a deploy that only a commit needs: variables from outside Git, and files whose content Git lacks.

use std::collections::BTreeMap;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use flate2::read::GzDecoder;
use rswarm_stack::{Home, Stack, source};
use rswarm_types::source::StackSource;
use rswarm_types::spec::ServiceSpec;
use tonic::Status;

use super::{Caller, Folder, Options};
use crate::source::Opened;

/// The start of a Git LFS pointer. Git stores such a pointer instead of a large file.
const LFS_POINTER: &[u8] = b"version https://git-lfs.github.com/spec/";

/// Returns a refusal if a file of a repository is only a pointer to its content.
#[must_use]
pub fn lfs_refusal(path: &Path, content: &[u8]) -> Option<String> {
    let advice = "rswarm does not fetch Git LFS; commit the file itself, or use an external config or secret";
    content.starts_with(LFS_POINTER).then(|| format!("{} is a Git LFS pointer: {advice}", path.display()))
}

/// Returns a refusal if a mounted file of a repository lacks its real content.
pub(super) fn refusal(path: &Path, content: &[u8]) -> Option<String> {
    let is_encrypted = rswarm_types::payload::is_sops(content);
    let advice = "mounted files are not decrypted; make it a secret or an env_file";
    lfs_refusal(path, content)
        .or_else(|| is_encrypted.then(|| format!("{} is encrypted with SOPS: {advice}", path.display())))
}

/// Like [`refusal`], for each file in the archive of `path`.
pub(super) fn refusals_in(path: &Path, archive: &[u8]) -> io::Result<Vec<String>> {
    let mut all = Vec::new();
    for entry in tar::Archive::new(GzDecoder::new(archive)).entries()? {
        let (mut entry, mut content) = (entry?, Vec::new());
        entry.read_to_end(&mut content)?;
        let full: PathBuf = path.components().chain(entry.path()?.components().skip(1)).collect();
        all.extend(refusal(&full, &content));
    }
    Ok(all)
}

/// Returns the variables for a commit: those that the cluster keeps outside Git, and for a first commit those of the last
/// deploy. A value in the repository has priority, unless it is empty, as in a template.
pub(super) fn variables(
    folder: &Folder,
    kept: Option<&Opened>,
    options: &Options,
    caller: &impl Caller,
) -> Result<(BTreeMap<String, String>, Vec<String>), Status> {
    let (bare, read) = (Folder { env: BTreeMap::new(), ..folder.clone() }, |path: &Path| caller.read(path));
    let of_files =
        |first: &rswarm_stack::ComposeFile| rswarm_stack::variables(&bare.input("stack", None, &read), &first.dir);
    let mut in_git = folder.files.first().map(of_files).unwrap_or_default();
    in_git.retain(|_, value| !value.is_empty());
    let mut all = match kept.filter(|_| options.inherits_variables) {
        // A commit may remove a variable from the repository's own files.
        Some(kept) if kept.is_from_commit => kept.source.variables.clone(),
        Some(kept) => source::all_variables(&kept.source),
        None => BTreeMap::new(),
    };
    // Compose's own variables select files and profiles, and `--git` has flags for that.
    all.retain(|name, _| !name.starts_with("COMPOSE_"));
    all.extend(folder.env.clone());
    all.retain(|name, _| !in_git.contains_key(name));
    let hidden = folder.env.keys().filter(|name| in_git.contains_key(*name));
    let mut notes: Vec<String> = hidden
        .map(|name| format!("warning: the repository sets {name}, so its value outside Git has no effect"))
        .collect();
    let inherited: Vec<&str> = all.keys().filter(|name| !folder.env.contains_key(*name)).map(String::as_str).collect();
    if !inherited.is_empty() {
        let (names, stack) = (inherited.join(", "), &options.stack);
        // Somebody with fewer rights may have deployed by hand since the set-up.
        if options.is_unattended {
            return Err(Status::invalid_argument(format!(
                "the first commit would get variables of the last deploy: {names}\n       \
                 to agree: rswarm stack sync {stack}"
            )));
        }
        notes.push(format!("note: the commit gets these variables from the last deploy: {names}"));
    }
    Ok((all, notes))
}

/// Refuses a `--set` that the repository overrides. `used` has the result of [`variables`].
pub(super) fn check_new_variables(names: &[String], used: &BTreeMap<String, String>) -> Result<(), Status> {
    let Some(name) = names.iter().find(|name| !used.contains_key(*name)) else { return Ok(()) };
    Err(Status::invalid_argument(format!(
        "--set {name} would have no effect, because the repository's .env has priority\n       \
         remove {name} there, or make its value a default in the compose file: ${{{name}:-VALUE}}"
    )))
}

/// Refuses to take a variable's value from a running stack. `given` has the variables outside Git.
pub(super) fn check_variables(
    (stack, source): (&Stack, Option<&StackSource>),
    kept: &Opened,
    home: Option<Home>,
    given: &BTreeMap<String, String>,
    options: &Options,
) -> Result<(), Status> {
    let load = |home| source::load(&stack.name, &kept.source, home);
    let old = load(home).or_else(|_| load(None)).map(|(old, _)| old).unwrap_or_default();
    let refuse = |problem: String, advice: String| Err(Status::invalid_argument(format!("{problem}\n       {advice}")));
    let unset: Vec<&str> = stack.unset.difference(&old.unset).map(String::as_str).collect();
    if let Some(name) = unset.first() {
        let advice = format!(
            "set it: {}; or allow an empty value with ${{{name}:-}}",
            options.set_with.advice(&stack.name, &unset)
        );
        return refuse(format!("variable {name} is not set, and would be empty"), advice);
    }
    let of_files = (source::all_variables(&kept.source), source.map(source::all_variables).unwrap_or_default());
    let of_services = stack
        .services
        .iter()
        .filter_map(|new| Some((environment(old.services.iter().find(|old| old.name == new.name)?), environment(new))));
    // A file with variables may be optional, and outside Git.
    let is_in_lost_file = |name: &str| {
        let mut lost =
            kept.source.files.iter().filter(|(path, _)| source.is_some_and(|new| !new.files.contains_key(*path)));
        lost.any(|(_, content)| {
            String::from_utf8_lossy(content).lines().any(|line| line.starts_with(&format!("{name}=")))
        })
    };
    for (is_of_service, (old, new)) in of_services.map(|pair| (true, pair)).chain([(false, of_files)]) {
        for name in old.iter().filter(|(_, value)| !value.is_empty()).map(|(name, _)| name) {
            if options.lacks_consent && new.get(name).is_some_and(String::is_empty) {
                let advice = format!("to deploy this commit anyway: rswarm stack sync {}", stack.name);
                return refuse(format!("variable {name} would become empty"), advice);
            }
            let is_missing = is_of_service && !new.contains_key(name) && !given.contains_key(name);
            if is_missing && !kept.is_from_commit && is_in_lost_file(name) {
                let advice =
                    format!("to keep it, list it in the service's environment; to drop it, add: --set {name}=");
                return refuse(format!("variable {name} came from a file that the repository lacks"), advice);
            }
        }
    }
    Ok(())
}

fn environment(spec: &ServiceSpec) -> BTreeMap<String, String> {
    let pairs = spec.task.container.env.iter().map(|entry| entry.split_once('=').unwrap_or((entry, "")));
    pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}

#[cfg(test)]
mod tests {
    use rswarm_stack::ComposeFile;

    use super::*;

    struct Repository;

    impl Caller for Repository {
        type Error = ();

        fn read(&self, _: &Path) -> io::Result<Vec<u8>> {
            Ok(b"TAG=new\nPASSWORD=".to_vec())
        }
    }

    fn kept(is_from_commit: bool) -> Opened {
        let files = [("a.yml", "services: {}"), (".env", "PASSWORD=sesame\nTAG=old")];
        let source = StackSource {
            compose: vec!["a.yml".into()],
            files: files.map(|(name, text)| (name.to_owned(), text.into())).into(),
            variables: [("USER".into(), "me".into())].into(),
            ..StackSource::default()
        };
        Opened { source, is_from_commit, ..Opened::default() }
    }

    #[test]
    fn only_the_first_commit_gets_the_kept_variables_that_its_repository_lacks() {
        let mut folder =
            Folder { files: vec![ComposeFile { dir: "/ops".into(), ..ComposeFile::default() }], ..Folder::default() };
        let (first, later) = (Options { inherits_variables: true, ..Options::default() }, Options::default());
        let names = |kept: Opened, options: &Options| {
            variables(&folder, Some(&kept), options, &Repository).ok().map(|(all, _)| Vec::from_iter(all.into_keys()))
        };
        assert_eq!(names(kept(false), &first).unwrap(), ["PASSWORD", "USER"]);
        assert_eq!(names(kept(true), &first).unwrap(), ["USER"]);
        assert!(names(kept(false), &later).unwrap().is_empty() && names(kept(true), &later).unwrap().is_empty());
        assert!(names(kept(false), &Options { is_unattended: true, ..first }).is_none());
        folder.env.insert("TAG".into(), "mine".into());
        let (all, warnings) = variables(&folder, None, &later, &Repository).unwrap();
        assert!(all.is_empty() && warnings[0].contains("the repository sets TAG"), "{warnings:?}");
        assert!(check_new_variables(&["TAG".into()], &all).is_err());
        assert!(check_new_variables(&["TAG".into()], &folder.env).is_ok());
    }

    #[test]
    fn pointers_and_ciphertext_are_refused_by_name_also_in_a_folder() {
        let files: [(PathBuf, &[u8]); 3] = [
            ("a.bin".into(), b"version https://git-lfs.github.com/spec/v1\noid sha256:0\nsize 8\n"),
            ("db.env".into(), b"KEY=ENC[AES256_GCM,data:AA==,type:str]\nsops_lastmodified=2020"),
            ("notes".into(), b"values look like ENC[AES256_GCM,data:"),
        ];
        let all = refusals_in(Path::new("conf"), &crate::project_files::pack_uploads(&files, &[]).unwrap()).unwrap();
        let starts: Vec<&str> = all.iter().filter_map(|text| text.split(':').next()).collect();
        assert_eq!(starts, ["conf/a.bin is a Git LFS pointer", "conf/db.env is encrypted with SOPS"]);
    }
}
