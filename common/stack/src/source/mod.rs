//! The source of a stack: records what a deploy reads, and loads such a record without reading this machine's files or
//! environment.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use rswarm_types::command::NewPayload;
use rswarm_types::payload::{PayloadKind, is_sops};
use rswarm_types::source::{HIDDEN, SOURCE_BYTES_MAX, StackSource, hidden_keys, stands_for};
use rswarm_types::spec::{MountKind, ServiceSpec};

use crate::folder::Folder;
use crate::{Compose, ComposeFile, Found, Home, Input, Stack, StackError};

mod edit;
mod hide;
mod of_specs;
mod uploads;

pub use edit::{parse_variables, set_image, set_variable, variables_text};
pub use of_specs::of_specs;
pub use uploads::Uploads;

/// The parser needs an absolute folder for relative paths. This one exists on no node, and it is deep enough that paths
/// with `..` stay below `/.uploaded`.
pub const FOLDER: &str = "/.uploaded/-/-/-/-/-/-/-/-";
const ROOT: &str = "/.uploaded";
const KINDS: [(Found, &str); 5] = [
    (Found::Folder, "folder"),
    (Found::Nothing, "folder"),
    (Found::File, "file"),
    // Releases up to 0.7.0 have recorded some files with this word.
    (Found::File, "data"),
    (Found::Foreign, "foreign"),
];

/// A stack with its source, unless a warning says why that cannot be kept.
pub type Loaded = Result<(Stack, Option<StackSource>), Vec<StackError>>;

/// Like [`crate::load`], and returns the files and variables that were used, without the content of secrets.
///
/// # Errors
/// Returns all errors in the files.
pub fn record(input: &Input<'_>) -> Loaded {
    let dir = input.files.first().map_or(Path::new("/"), |file| &file.dir);
    let folder = Folder::of(Path::new(""), dir).join(".").full.display().to_string();
    let is_at_home = input.compose.is_some_and(|compose| compose.home.is_here);
    let start = StackSource { folder, profiles: input.profiles.to_vec(), is_at_home, ..StackSource::default() };
    let kept = RefCell::new(start.clone());
    let read = |path: &Path| {
        (input.read)(path).inspect(|bytes| drop(kept.borrow_mut().files.insert(key(&start, path), bytes.clone())))
    };
    let given = || input.compose.ok_or(io::ErrorKind::Unsupported);
    let look = |root: &Path, path: &Path| {
        let found = (given()?.look)(root, path)?;
        let kind = KINDS.iter().find(|(kind, _)| *kind == found);
        kept.borrow_mut().mounted.extend(kind.map(|(_, word)| (key(&start, path), (*word).to_owned())));
        Ok(found)
    };
    let pack = |path: &Path, inner: &[PathBuf]| {
        (given()?.pack)(path, inner).inspect(|_| kept.borrow_mut().packed.push(key(&start, path)))
    };
    let compose = input.compose.map(|given| Compose { home: given.home.clone(), look: &look, pack: &pack });
    let (mut stack, project) = crate::load_project(&Input { read: &read, compose: compose.as_ref(), ..*input })?;
    check_mounts(&stack)?;
    let mut source = kept.take();
    // An archive that was too large has become a folder on the home node.
    let folders: Vec<String> = stack
        .services
        .iter()
        .flat_map(|spec| &spec.task.container.mounts)
        .filter(|mount| mount.kind == MountKind::Bind)
        .map(|mount| key(&start, &mount.source))
        .collect();
    source.packed.retain(|path| !folders.contains(path));
    for file in input.files {
        let name = key(
            &start,
            file.dir.join(file.path.file_name().filter(|name| *name != "-").unwrap_or("compose.yml".as_ref())),
        );
        source.files.insert(name.clone(), file.bytes.clone());
        source.compose.push(name);
    }
    source.env_files = input.env_files.iter().map(|path| key(&start, path)).collect();
    let of_payloads = hide::payload_files(&source, &project, input);
    let others = source.files.keys().filter(|name| !source.compose.contains(name) && !of_payloads.contains(name));
    let full = |name: &String| self::folder(&source).join(name).full.display().to_string();
    stack.own_files = source.compose.iter().chain(others).map(full).collect();
    hide::secrets(&mut source, &project, input, &stack);
    let size = source.files.values().map(Vec::len).chain(source.variables.values().map(String::len)).sum::<usize>();
    let load_again = |kept: &Input<'_>| crate::load(&Input { selected: input.selected, ..*kept });
    let why = if size > SOURCE_BYTES_MAX {
        format!("they have more than {} KiB", SOURCE_BYTES_MAX >> 10)
    } else if with_input(input.name, &source, compose.map(|own| own.home), &Uploads::NONE, load_again)
        .is_ok_and(|again| is_alike(again, &stack))
    {
        return Ok((stack, Some(source)));
    } else {
        "without the content of their secrets, they would describe another stack".into()
    };
    stack.warnings.push(format!("note: the cluster does not keep these files for stack edit: {why}"));
    Ok((stack, None))
}

/// Converts an upload, or the source from a history. With `home`, the files have Compose's meaning.
///
/// # Errors
/// Returns all errors in the files. A file that the source lacks is an error.
pub fn load(name: &str, source: &StackSource, home: Option<Home>) -> Loaded {
    load_with(name, source, home, &Uploads::NONE)
}

/// Like [`load`], and lets services mount uploaded files and new folders for data.
///
/// # Errors
/// Returns all errors in the files.
pub fn load_with(name: &str, source: &StackSource, home: Option<Home>, uploads: &Uploads) -> Loaded {
    let relative = |message: &str| message.replace(&format!("{FOLDER}/"), "");
    let (mut stack, kept) = with_input(name, source, home, uploads, record).map_err(|errors| {
        errors.into_iter().map(|one| StackError { message: relative(&one.message), ..one }).collect::<Vec<_>>()
    })?;
    stack.warnings = stack.warnings.iter().map(|warning| relative(warning)).collect();
    stack.warnings.extend(uploads.warnings(source, &stack));
    Ok((stack, kept))
}

/// Returns the variables of a source together with those in its files of variables.
#[must_use]
pub fn all_variables(source: &StackSource) -> BTreeMap<String, String> {
    let read = |input: &Input<'_>| Ok(input.files.first().map(|first| crate::variables(input, &first.dir)));
    with_input("stack", source, None, &Uploads::NONE, read).ok().flatten().unwrap_or_else(|| source.variables.clone())
}

/// Loads as much as possible of a project that was deployed for some of its services, because the others may be invalid.
#[must_use]
pub fn load_unchecked(name: &str, source: &StackSource, home: Option<Home>) -> Option<Stack> {
    let no_service = [String::new()];
    with_input(name, source, home, &Uploads::NONE, |input| crate::load(&Input { selected: &no_service, ..*input })).ok()
}

fn with_input<T>(
    name: &str,
    source: &StackSource,
    home: Option<Home>,
    uploads: &Uploads,
    load: impl FnOnce(&Input<'_>) -> Result<T, Vec<StackError>>,
) -> Result<T, Vec<StackError>> {
    let all: BTreeMap<String, &Vec<u8>> = source.files.iter().map(|(path, bytes)| (key(source, path), bytes)).collect();
    let read = |path: &Path| all.get(&key(source, path)).map(|bytes| bytes.to_vec()).ok_or_else(missing);
    let look = |_: &Path, path: &Path| uploads.look(source, path);
    let pack = |path: &Path, folders: &[PathBuf]| uploads.archive(source, path, folders);
    let mut files = Vec::new();
    for path in source.compose.iter().map(PathBuf::from) {
        let bytes = read(&path).map_err(|why| vec![error(format!("cannot read {}: {why}", path.display()))])?;
        files.push(ComposeFile { dir: folder(source).join(path.join("..")).full, path, bytes });
    }
    let compose = home.map(|home| Compose {
        home: Home { is_here: source.is_at_home && !home.is_limited, ..home },
        look: &look,
        pack: &pack,
    });
    let env_files: Vec<PathBuf> = source.env_files.iter().map(PathBuf::from).collect();
    load(&Input {
        name,
        files: &files,
        env_files: &env_files,
        profiles: &source.profiles,
        selected: &[],
        is_strict: false,
        compose: compose.as_ref(),
        env: &source.variables,
        read: &read,
    })
}

fn missing() -> io::Error {
    io::Error::new(io::ErrorKind::NotFound, "it is not among the uploaded files")
}

fn error(message: String) -> StackError {
    StackError { location: None, message }
}

fn folder(source: &StackSource) -> Folder {
    Folder::of(Path::new(""), Path::new(if source.folder.is_empty() { FOLDER } else { &source.folder }))
}

/// Returns the name of a path in a source, which starts at the project's folder.
fn key(source: &StackSource, path: impl AsRef<Path>) -> String {
    let (root, full) = (folder(source).join(".").full, folder(source).join(path).full);
    let from = |(ups, outer): (usize, &Path)| {
        Some(format!("{}{}", "../".repeat(ups), full.strip_prefix(outer).ok()?.display()))
    };
    root.ancestors().enumerate().find_map(from).unwrap_or_else(|| full.display().to_string())
}

/// Refuses mounts of the folder of an upload or a repository, which no node has.
fn check_mounts(stack: &Stack) -> Result<(), Vec<StackError>> {
    let mounts =
        stack.services.iter().flat_map(|spec| spec.task.container.mounts.iter().map(move |mount| (&spec.name, mount)));
    let errors: Vec<StackError> = mounts
        .filter(|(_, mount)| mount.kind == MountKind::Bind && Path::new(&mount.source).starts_with(ROOT))
        .map(|(name, mount)| error(format!("service {name}: the bind mount at {} has a relative source; use an absolute path on the nodes, a volume or a config", mount.target)))
        .collect();
    if errors.is_empty() { Ok(()) } else { Err(errors) }
}

/// Returns whether a source has no secret's content, and gives the same stack otherwise.
fn is_alike(mut again: Stack, stack: &Stack) -> bool {
    again.services.iter_mut().zip(&stack.services).for_each(|(own, real)| restore(own, real));
    let is_same = |(own, real): (&NewPayload, &NewPayload)| {
        let [pattern, text] = [own, real].map(|payload| String::from_utf8_lossy(&payload.content.bytes));
        own.spec == real.spec
            && (pattern.trim().split_inclusive(')').all(|part| hidden_keys(part.as_bytes()).is_some())
                || pattern == text && is_sops(text.as_bytes())
                || own.spec.kind == PayloadKind::Config && stands_for(&pattern, &text))
    };
    (&again.services, &again.networks, &again.volumes, again.payloads.len())
        == (&stack.services, &stack.networks, &stack.volumes, stack.payloads.len())
        && again.payloads.iter().zip(&stack.payloads).all(is_same)
}

/// Returns the settings with hidden values that [`restore`] can complete.
#[must_use]
pub fn hiding(spec: &ServiceSpec) -> Vec<String> {
    let own = &spec.task.container;
    let words = [&own.command, &own.args]
        .into_iter()
        .chain(own.healthcheck.as_ref().map(|check| &check.test))
        .chain(own.hooks.iter().flat_map(|hook| [&hook.command, &hook.env]))
        .map(|words| words.join("\0"));
    let labels = own.labels.iter().chain(&spec.labels).map(|(key, value)| format!("{key}\0{value}"));
    own.env.iter().cloned().chain(words).chain(labels).filter(|text| text.contains(HIDDEN)).collect()
}

/// Takes the variables, arguments and labels with hidden values from the running service, if they are unchanged otherwise.
pub fn restore(spec: &mut ServiceSpec, running: &ServiceSpec) {
    let fill = |own: &mut String, real: Option<&String>| {
        if let Some(real) = real.filter(|real| own.contains(HIDDEN) && stands_for(own, real)) {
            own.clone_from(real);
        }
    };
    let (own, real) = (&mut spec.task.container, &running.task.container);
    for line in own.env.iter_mut().filter(|line| line.contains(HIDDEN)) {
        let same = real.env.iter().find(|other| other.split('=').next() == line.split('=').next());
        fill(line, same);
    }
    let tests = own.healthcheck.as_mut().zip(real.healthcheck.as_ref()).map(|(own, real)| (&mut own.test, &real.test));
    let hooks = own.hooks.iter_mut().zip(&real.hooks);
    let hooks = hooks.flat_map(|(own, real)| [(&mut own.command, &real.command), (&mut own.env, &real.env)]);
    let commands = [(&mut own.command, &real.command), (&mut own.args, &real.args)];
    for (words, real) in commands.into_iter().chain(tests).chain(hooks) {
        if words.len() == real.len() && words.iter().zip(real).all(|(own, real)| stands_for(own, real)) {
            words.clone_from(real);
        }
    }
    for (labels, real) in [(&mut own.labels, &real.labels), (&mut spec.labels, &running.labels)] {
        labels.iter_mut().for_each(|(key, value)| fill(value, real.get(key)));
    }
}
