//! Lets a deploy from elsewhere bring the tracked files of the paths in which services keep data.
//!
//! Each path has a secret with its files and their checksums. The node compares these with what it has; see
//! `worker/src/tracked_files.rs`.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::ffi::OsStringExt as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use flate2::write::GzEncoder;
use rswarm_api::pb;
use rswarm_api::tracked::{Kind, checksum};
use rswarm_stack::{DataPath, Found, Home, Stack};
use rswarm_types::command::NewPayload;
use rswarm_types::limits::{PROJECT_BYTES_MAX, PROJECT_PATH_BYTES_MAX, SECRET_BYTES_MAX, TRACKED_FILES_MAX};
use rswarm_types::payload::{Content, PayloadKind, PayloadSpec};
use rswarm_types::service_data::accepted_paths;
use rswarm_types::spec::{FileRef, STACK_LABEL, ServiceSpec};
use rswarm_types::stack::TrackedFolder;
use tonic::Status;

use super::{Caller, Options, checkout};

/// Where a deploy's files come from.
pub(super) enum Origin<'a> {
    Folder {
        is_commit: bool,
    },
    /// A browser's uploads, by their paths in the project.
    Uploads(BTreeMap<&'a String, &'a Vec<u8>>),
    /// The deploy brings no files, as for a one-off job.
    Nothing,
}

enum Item<'a> {
    File(PathBuf, Kind, u64),
    Bytes(std::borrow::Cow<'a, [u8]>, Kind),
}

/// Adds the secrets with tracked files to a stack. Returns the new lists for the stack's record.
pub(super) fn add(
    stack: &mut Stack,
    (home, present): (&Home, &[&ServiceSpec]),
    (origin, caller): (&Origin<'_>, &impl Caller),
    options: &Options,
    notes: &mut Vec<String>,
) -> Result<Vec<Arc<TrackedFolder>>, Status> {
    let (mut records, mut count) = (Vec::new(), 0);
    for mut data in stack.data_paths.clone() {
        data.mounts.retain(|(name, _)| stack.services.iter().any(|spec| spec.name == *name));
        let failed =
            |why: String| Status::invalid_argument(format!("cannot bring the changes of {}: {why}", data.path));
        let last = home.tracked.iter().find(|own| own.path == data.path);
        // A path with other content does not get its data back, so the volume needs the changes.
        let is_own = data.is_own && !(data.is_away && caller.has_content(&data.full));
        let found = if is_own || data.mounts.is_empty() { Ok(None) } else { items(&data, last, origin, caller, notes) };
        let Some(items) = found.map_err(|error| failed(error.to_string()))? else {
            keep_references(stack, &data, present);
            continue;
        };
        count += items.len();
        if count > TRACKED_FILES_MAX {
            return Err(failed(format!(
                "the writable folders have more than {TRACKED_FILES_MAX} tracked files; put them in the image"
            )));
        }
        let files = items.iter().map(|(name, item)| Ok((name.clone(), item.checksum()?)));
        let files: BTreeMap<String, String> =
            files.collect::<io::Result<_>>().map_err(|error| failed(error.to_string()))?;
        let (has_secret, is_unchanged) =
            (home.secrets.contains(&data.secret), last.is_some_and(|last| last.files == files));
        let is_kept = data.mounts.iter().any(|(name, target)| {
            let mut specs = stack.services.iter().filter(|spec| spec.name == *name);
            specs.any(|spec| {
                accepted_paths(&options.keep_data, spec).iter().any(|path| Path::new(path) == Path::new(target))
            })
        });
        let base = last.map(|last| &last.files).filter(|_| data.is_known);
        let has_files = has_secret || !files.is_empty() || base.is_some_and(|base| !base.is_empty());
        if has_files && !(has_secret && is_unchanged) {
            let sent: usize = stack.payloads.iter().map(|payload| payload.content.bytes.len()).sum();
            let room = SECRET_BYTES_MAX.min(PROJECT_BYTES_MAX.saturating_sub(sent));
            let is_commit = matches!(origin, Origin::Folder { is_commit: true });
            let packed = |base| pack(&data, (&items, &files), (base, is_kept), (room, is_commit));
            let bytes = match packed(base) {
                // The user has copied the files to the node.
                Err(error) if is_kept && error.kind() == io::ErrorKind::FileTooLarge => packed(None),
                result => result,
            };
            let bytes = bytes.map_err(|error| failed(error.to_string()))?;
            let labels = [(STACK_LABEL.to_owned(), stack.name.clone())].into();
            let spec = PayloadSpec { kind: PayloadKind::Secret, name: data.secret.clone(), labels };
            let content = Content { bytes: bytes.into(), is_template: false };
            stack.payloads.push(NewPayload { id: Default::default(), spec, content });
        }
        for (name, target) in data.mounts.iter().filter(|_| has_files) {
            let file = FileRef {
                // Nothing is mounted there, but two files must not have the same target.
                target: format!("{}.{}", data.secret, rswarm_types::spec::short_hash(target)),
                is_archive: true,
                fills: target.clone(),
                ..FileRef::new(PayloadKind::Secret, &data.secret)
            };
            stack
                .services
                .iter_mut()
                .filter(|spec| spec.name == *name)
                .for_each(|spec| spec.task.container.files.push(file.clone()));
        }
        records.extend((!is_unchanged).then(|| Arc::new(TrackedFolder { path: data.path, files })));
    }
    Ok(records)
}

/// Leaves the services with the tracked files that they have, so that they do not restart.
fn keep_references(stack: &mut Stack, data: &DataPath, present: &[&ServiceSpec]) {
    for (name, target) in &data.mounts {
        let files = present.iter().filter(|spec| spec.name == *name).flat_map(|spec| &spec.task.container.files);
        let own: Vec<FileRef> =
            files.filter(|file| file.source == data.secret && file.fills == *target).cloned().collect();
        stack
            .services
            .iter_mut()
            .filter(|spec| spec.name == *name)
            .for_each(|spec| spec.task.container.files.extend_from_slice(&own));
    }
}

/// Returns the tracked files of a path by their names in it; `None` = this deploy knows nothing about them. A single file
/// always counts, because the compose file names it.
fn items<'a>(
    data: &DataPath,
    last: Option<&Arc<TrackedFolder>>,
    origin: &'a Origin<'_>,
    caller: &impl Caller,
    notes: &mut Vec<String>,
) -> io::Result<Option<BTreeMap<String, Item<'a>>>> {
    let mut untracked = |has_content: bool| {
        let problem = "has data on the node, and only a deploy from a Git checkout changes its files there";
        notes.extend(
            (has_content && data.is_known && !data.is_own).then(|| format!("warning: {} {problem}", data.path)),
        );
        Ok(None)
    };
    let is_commit = match origin {
        Origin::Folder { is_commit } => *is_commit,
        Origin::Nothing => return Ok(None),
        Origin::Uploads(files) => {
            let inner = Path::new(&data.path).strip_prefix(".").unwrap_or(Path::new(""));
            return match files.iter().find(|(name, _)| Path::new(name).starts_with(inner)) {
                Some((name, bytes)) if Path::new(name) == inner => {
                    Ok(Some([(String::new(), Item::Bytes(bytes.as_slice().into(), Kind::Plain))].into()))
                }
                found => untracked(found.is_some()),
            };
        }
    };
    let names = match data.found {
        Found::File => {
            return Ok(Some([(String::new(), Item::Bytes(caller.read(&data.full)?.into(), Kind::Plain))].into()));
        }
        Found::Foreign => return Ok(None),
        Found::Nothing if last.is_some_and(|last| last.files.contains_key("")) => return Ok(None),
        Found::Folder | Found::Nothing => caller.tracked(&data.full, is_commit)?,
    };
    let Some(names) = names else { return untracked(caller.has_content(&data.full)) };
    let mut all = BTreeMap::new();
    for name in names {
        let path = data.full.join(&name);
        let name = name
            .into_os_string()
            .into_string()
            .map_err(|name| io::Error::other(format!("the name {} is not UTF-8", name.display())))?;
        let item = match path.symlink_metadata() {
            Ok(about) if about.is_symlink() => {
                Item::Bytes(fs::read_link(&path)?.into_os_string().into_vec().into(), Kind::Link)
            }
            Ok(about) if about.is_file() => Item::File(
                path,
                if about.permissions().mode() & 0o100 == 0 { Kind::Plain } else { Kind::Executable },
                about.len(),
            ),
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(io::Error::other(format!("{name}: {error}")));
            }
            // The file was deleted, and that is not committed yet.
            _ => continue,
        };
        all.insert(name, item);
    }
    Ok(Some(all))
}

impl Item<'_> {
    fn checksum(&self) -> io::Result<String> {
        match self {
            Self::File(path, kind, _) => checksum(*kind, File::open(path)?),
            Self::Bytes(bytes, kind) => checksum(*kind, &bytes[..]),
        }
    }

    fn size(&self) -> u64 {
        match self {
            Self::File(_, _, size) => *size,
            Self::Bytes(bytes, _) => bytes.len() as u64,
        }
    }

    fn content(&self) -> io::Result<Vec<u8>> {
        match self {
            Self::File(path, ..) => fs::read(path),
            Self::Bytes(bytes, _) => Ok(bytes.to_vec()),
        }
    }
}

/// Returns the secret for a path. It has all files if they fit into `room`, so that a rollback can bring them back, and
/// otherwise those that differ from `base`.
fn pack(
    data: &DataPath,
    (items, files): (&BTreeMap<String, Item<'_>>, &BTreeMap<String, String>),
    (base, keeps_conflicts): (Option<&BTreeMap<String, String>>, bool),
    (room, is_commit): (usize, bool),
) -> io::Result<Vec<u8>> {
    let old = base.unwrap_or(files);
    let changed = old.keys().chain(files.keys()).filter(|name| old.get(*name) != files.get(*name));
    let previous: BTreeMap<_, _> =
        changed.map(|name| (name.clone(), old.get(name).cloned().unwrap_or_default())).collect();
    for has_all in [true, false] {
        let sent = || items.iter().filter(|(name, _)| has_all || previous.contains_key(*name));
        if sent().map(|(_, item)| item.size()).sum::<u64>() > PROJECT_PATH_BYTES_MAX {
            continue;
        }
        let mut message = pb::TrackedFiles {
            files: files.clone(),
            previous: previous.clone(),
            is_baseline: base.is_none(),
            keeps_conflicts,
            ..Default::default()
        };
        for (name, item) in sent() {
            let (content, path) = (item.content()?, Path::new(&data.path).join(name));
            if let Some(why) = checkout::refusal(&path, &content).filter(|_| is_commit && previous.contains_key(name)) {
                return Err(io::Error::other(why));
            }
            message.contents.insert(name.clone(), content.into());
        }
        let mut packer = GzEncoder::new(Vec::new(), Default::default());
        packer.write_all(&prost::Message::encode_to_vec(&message))?;
        let bytes = packer.finish()?;
        if bytes.len() <= room {
            return Ok(bytes);
        }
    }
    let target = data.mounts.first().map_or("PATH", |(_, target)| target);
    Err(io::Error::new(
        io::ErrorKind::FileTooLarge,
        format!(
            "they have more than {} KiB when compressed; put large files in the image, deploy them in several steps, or copy \
         them to the node yourself and add: --keep-data {}",
            room >> 10,
            rswarm_types::shell::word(target)
        ),
    ))
}
