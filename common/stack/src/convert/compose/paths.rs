//! Decides what each mounted path of the project becomes: files that travel with the stack, a folder on the stack's
//! home, or a volume. Data stays where an earlier deploy has put it, wherever the client runs now.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use rswarm_types::command::NewPayload;
use rswarm_types::limits::{PROJECT_BYTES_MAX, SECRET_BYTES_MAX};
use rswarm_types::payload::{Content, PayloadKind, PayloadSpec};
use rswarm_types::spec::{
    ARCHIVE_ROOT, FileRef, Mount, MountKind, Original, ServiceSpec, VolumeOptions, folder_volume, path_name,
};

use crate::DataPath;
use crate::convert::{Context, volumes};
use crate::report::Report;
use crate::tree::{Entry, Node, Position};
use crate::{Compose, Found};

/// The services' use of one path.
#[derive(Clone, Copy)]
struct Use {
    place: Position,
    found: Found,
    /// A service can write the path, so it has data.
    is_data: bool,
    /// The command needs one of the services.
    is_needed: bool,
}

enum Source {
    /// The secret with the archive.
    Travels(String),
    /// The path on the stack's home.
    Folder(PathBuf),
    /// `seed` is the secret with the first content.
    Volume { name: String, subpath: PathBuf, seed: Option<String> },
}

struct Paths<'a> {
    context: &'a Context<'a>,
    compose: &'a Compose<'a>,
    root: PathBuf,
    /// The uses by paths such as `./data`.
    uses: BTreeMap<PathBuf, Use>,
    /// The archives by the names of their secrets.
    archives: BTreeMap<String, Vec<u8>>,
}

/// Replaces the mounts of the project's paths, and returns the secrets with their archives, and the paths with data.
pub fn resolve(
    context: &Context<'_>,
    compose: &Compose<'_>,
    entries: &[&Entry],
    specs: &mut [ServiceSpec],
    report: &mut Report<'_>,
) -> (Vec<NewPayload>, Vec<DataPath>) {
    let mut paths =
        Paths { context, compose, root: context.file(".").full, uses: BTreeMap::new(), archives: BTreeMap::new() };
    for entry in entries {
        let key = format!("services.{}.volumes", entry.key);
        let is_needed = context.needs(entry);
        for item in entry.value.get("volumes").map_or(&[][..], Node::items) {
            report.only_if(is_needed, |report| paths.note(&key, item, is_needed, report));
        }
    }
    let mut sources = BTreeMap::new();
    for (path, used) in paths.uses.clone() {
        report.only_if(used.is_needed, |report| {
            match paths
                .decide(&path, used, &mut |text| report.warn_at(used.place, &format!("{} {text}", path.display())))
            {
                Ok(source) => drop(sources.insert(path, source)),
                Err(problem) => report.error(used.place, format!("{} {problem}", path.display())),
            }
        });
    }
    let labels = context.labelled(BTreeMap::new());
    let shown = sources.iter().filter_map(|(path, source)| Some((path.clone(), paths.data_path(path, source)?)));
    let mut data_paths: BTreeMap<PathBuf, DataPath> = shown.collect();
    for (service, container) in specs.iter_mut().map(|spec| (&spec.name, &mut spec.task.container)) {
        container.mounts.retain_mut(|mount| {
            let Some((path, source)) = paths.within(mount).and_then(|path| sources.get_key_value(&path)) else {
                return true;
            };
            data_paths
                .get_mut(path)
                .into_iter()
                .for_each(|own| own.mounts.push((service.clone(), mount.target.clone())));
            let archive = |secret: &String| FileRef { is_archive: true, ..FileRef::new(PayloadKind::Secret, secret) };
            match source {
                Source::Travels(secret) => container.files.push(FileRef {
                    target: mount.target.trim_end_matches('/').to_owned(),
                    original: compose.home.mounts_originals.then(|| Original {
                        node: compose.home.node,
                        path: text(&paths.full(path)),
                        is_writable: false,
                    }),
                    ..archive(secret)
                }),
                Source::Folder(folder) => (mount.source, mount.bind.project_path) = (text(folder), text(path)),
                Source::Volume { name, subpath, seed } => {
                    (mount.kind, mount.source, mount.bind) = (MountKind::Volume, name.clone(), Default::default());
                    mount.volume = VolumeOptions {
                        no_copy: true,
                        labels: labels.clone(),
                        subpath: text(subpath),
                        ..Default::default()
                    };
                    let seed = seed.as_ref().map(|secret| FileRef { fills: name.clone(), ..archive(secret) });
                    container.files.extend(seed.filter(|seed| !container.files.contains(seed)));
                }
            }
            !matches!(source, Source::Travels(_))
        });
    }
    let secret = |(name, bytes): (String, Vec<u8>)| NewPayload {
        id: Default::default(),
        spec: PayloadSpec { kind: PayloadKind::Secret, name, labels: labels.clone() },
        content: Content { bytes: bytes.into(), is_template: false },
    };
    (paths.archives.into_iter().map(secret).collect(), data_paths.into_values().collect())
}

/// Returns a path without a slash at its end.
fn text(path: &Path) -> String {
    path.components().collect::<PathBuf>().display().to_string()
}

impl Paths<'_> {
    /// Returns the source of a bind mount as a path in the project, if it is one.
    fn within(&self, mount: &Mount) -> Option<PathBuf> {
        let full = self.context.file(&mount.source).full;
        let is_candidate = mount.kind == MountKind::Bind && self.root.parent().is_some();
        full.strip_prefix(&self.root)
            .ok()
            .filter(|_| is_candidate)
            .map(|rest| Path::new(".").join(rest).components().collect())
    }

    fn full(&self, path: &Path) -> PathBuf {
        self.context.folder.join(path).full
    }

    fn note(&mut self, key: &str, item: &Node, is_needed: bool, report: &mut Report<'_>) {
        let Some(mount) = volumes::mount(key, item, report).filter(|mount| mount.kind == MountKind::Bind) else {
            return;
        };
        let (home, source) = (&self.compose.home, &mount.source);
        let Some(path) = self.within(&mount) else {
            if !source.starts_with('/') && !home.is_here {
                let advice = format!("use its absolute path on {}, or run this command there", home.node_name);
                report.error(
                    item.place,
                    format!("{key}: {source} is outside the project, so it does not travel; {advice}"),
                );
            }
            let (full, end) = (text(&self.context.file(source).full), source.trim_start_matches("../"));
            let is_other_copy = |old: &&String| home.folders.contains_key(*old) && Path::new(old).ends_with(end);
            if let Some(old) = home
                .written
                .iter()
                .find(is_other_copy)
                .filter(|_| home.is_here && !source.starts_with('/') && !home.folders.contains_key(&full))
            {
                report.error(
                    item.place,
                    format!(
                        "{key}: {source} is {full} from here, but the stack has written {old}; use an absolute path"
                    ),
                );
            }
            return;
        };
        let found = match (self.compose.look)(&self.root, &self.full(&path)) {
            Ok(found) => found,
            // Containers often make their folders unreadable for the user.
            Err(_) if home.is_here => Found::Foreign,
            Err(error) => return report.error(item.place, format!("{key}: cannot read {source}: {error}")),
        };
        if found == Found::Nothing && !mount.bind.create_source && self.known(&path).is_none() {
            report.error(
                item.place,
                format!("{key}: {source} does not exist; create it, or remove create_host_path: false"),
            );
        }
        let used = self.uses.entry(path).or_insert(Use { place: item.place, found, is_data: false, is_needed });
        used.is_needed |= is_needed;
        used.is_data |= !mount.read_only;
    }

    /// Returns whether a service keeps data in a path, around it or inside it.
    fn shows_data(&self, path: &Path) -> bool {
        self.uses.iter().any(|(other, used)| used.is_data && (path.starts_with(other) || other.starts_with(path)))
    }

    fn data_path(&self, path: &Path, source: &Source) -> Option<DataPath> {
        let home = &self.compose.home;
        let is_own = match source {
            Source::Travels(_) => return None,
            Source::Folder(_) => home.is_here,
            // A deploy on the home returns the data to its path, and warns later if it cannot.
            Source::Volume { name, .. } => home.is_here && home.away.contains(name),
        };
        let is_away = matches!(source, Source::Volume { name, .. } if home.away.contains(name));
        let (found, is_known) = (self.uses[path].found, self.known(path).is_some());
        let (full, secret) = (self.full(path), self.context.secret_for("tracked", path));
        Some(DataPath { path: text(path), full, found, secret, mounts: Vec::new(), is_own, is_away, is_known })
    }

    /// Returns the secret with the first content of a path's volume. A path that has travelled keeps its secret, because
    /// the files that the cluster keeps lack that content.
    fn seed(&self, path: &Path) -> String {
        let (own, travelled, has) =
            (self.context.secret_for("seed", path), self.context.secret_for("path", path), &self.compose.home.secrets);
        if !has.contains(&own) && has.contains(&travelled) { travelled } else { own }
    }

    fn file_volume(&self, path: &Path) -> String {
        format!("{}_file.{}", self.context.name, path_name(path))
    }

    /// Returns where an earlier deploy has put a path, or a folder around it.
    fn known(&self, path: &Path) -> Option<Source> {
        let home = &self.compose.home;
        let around = || {
            path.ancestors()
                .filter(|outer| outer.starts_with("."))
                .filter_map(|outer| Some((outer, path.strip_prefix(outer).ok()?)))
        };
        let of_folders = around().map(|(outer, rest)| (folder_volume(self.context.name, outer), outer, rest));
        let mut volumes = of_folders.chain([(self.file_volume(path), path, Path::new(ARCHIVE_ROOT))]);
        if let Some((name, outer, rest)) = volumes.find(|(name, ..)| home.volumes.contains(name)) {
            let seed = Some(self.seed(outer)).filter(|secret| home.secrets.contains(secret));
            return Some(Source::Volume { name, subpath: rest.to_owned(), seed });
        }
        around().find_map(|(outer, rest)| {
            let folder = home.folders.get(&text(outer)).or_else(|| home.folders.get(&text(&self.full(outer))))?;
            Some(Source::Folder(text(&Path::new(folder).join(rest)).into()))
        })
    }

    fn decide(&mut self, path: &Path, used: Use, warn: &mut dyn FnMut(String)) -> Result<Source, String> {
        let (home, full, secret) = (&self.compose.home, self.full(path), self.context.secret_for("path", path));
        let node = &home.node_name;
        // The outermost mounted folder around this path in which a service keeps data that the path shows.
        let shows_data = self.shows_data(path);
        let outer = self.uses.keys().find(|outer| shows_data && path.starts_with(outer)).cloned();
        let has_data = |old: &Path| {
            home.written
                .iter()
                .any(|written| Path::new(written).starts_with(old) || old.starts_with(written) && written != "/")
        };
        let is_plain = |old: &Path| !shows_data && !has_data(old);
        match self.known(path) {
            Some(Source::Folder(old)) if home.is_here && old == full && is_plain(&old) => {}
            Some(Source::Folder(old)) if is_plain(&old) && home.secrets.contains(&secret) => {}
            Some(source) => return Ok(source),
            None => {}
        }
        if used.found == Found::Nothing && used.is_data && home.secrets.contains(&secret) {
            // A commit that deletes a file must not replace it with an empty volume.
            if !home.is_here {
                return Err(format!(
                    "does not exist; restore it if it had files, or start with an empty folder: mkdir -p {}",
                    rswarm_types::shell::quoted(&text(&full))
                ));
            }
            warn("has travelled with the stack, but no longer exists, so the service gets an empty folder".into());
        }
        if let Some(outer) = outer {
            return self.new_data(path, &outer);
        }
        match self.pack(&secret, path, &[]) {
            Ok(()) if used.found == Found::Nothing => {
                warn("does not exist, so the service gets an empty folder".into())
            }
            Ok(()) => {}
            Err(why) if home.is_here => {
                warn(format!("cannot travel with the stack, so its services run on {node}: {why}"));
                return Ok(Source::Folder(full));
            }
            Err(why) => {
                return Err(format!(
                    "cannot travel with the stack: {why}; put it in the image, or run this command on {node}"
                ));
            }
        }
        Ok(Source::Travels(secret))
    }

    /// Finds a place for data that no deploy has placed yet. `outer` is the mounted folder around it, or the path itself.
    fn new_data(&mut self, path: &Path, outer: &Path) -> Result<Source, String> {
        let (home, folder) = (&self.compose.home, folder_volume(self.context.name, outer));
        let is_elsewhere = |(inner, old): (&String, &String)| {
            Path::new(inner).starts_with(outer) && !(home.is_here && self.full(Path::new(inner)) == Path::new(old))
        };
        let is_inner = |name: &&String| {
            outer == Path::new(".")
                || [&folder, &self.file_volume(outer)].iter().any(|own| name.starts_with(&format!("{own}.")))
        };
        if let Some(part) = home
            .folders
            .iter()
            .find(|one| is_elsewhere(*one))
            .map(|(_, old)| old)
            .or(home.volumes.iter().find(is_inner))
        {
            return Err(format!("would lack the data that is in {part}; mount the folders inside it one by one"));
        }
        if home.is_here {
            return Ok(Source::Folder(self.full(path)));
        }
        let inner = || self.uses.iter().filter_map(|(inner, used)| Some((inner.strip_prefix(outer).ok()?, used.found)));
        if inner().any(|(_, found)| found == Found::Foreign) {
            return Err(format!(
                "leads out of the project; use its absolute path on {}, or run this command there",
                home.node_name
            ));
        }
        let missing: Vec<PathBuf> =
            inner().filter(|(_, found)| *found == Found::Nothing).map(|(rest, _)| rest.to_owned()).collect();
        let (name, subpath) = match self.uses[outer].found {
            Found::File => (self.file_volume(outer), ARCHIVE_ROOT.into()),
            _ => (folder, path.strip_prefix(outer).unwrap_or(path).to_owned()),
        };
        let seed = self.seed(outer);
        self.pack(&seed, outer, &missing).map_err(|why| {
            format!("cannot fill a volume: {why}; copy the project to {}, and run this command there", home.node_name)
        })?;
        Ok(Source::Volume { name, subpath, seed: Some(seed) })
    }

    fn pack(&mut self, secret: &str, path: &Path, folders: &[PathBuf]) -> Result<(), String> {
        if self.uses[path].found == Found::Foreign {
            return Err("it is a link that leaves the project, a socket, or unreadable".into());
        }
        if !self.archives.contains_key(secret) {
            let bytes = (self.compose.pack)(&self.full(path), folders).map_err(|error| error.to_string())?;
            if bytes.len() > SECRET_BYTES_MAX
                || self.archives.values().chain([&bytes]).map(Vec::len).sum::<usize>() > PROJECT_BYTES_MAX
            {
                let [own, each, all] =
                    [bytes.len(), SECRET_BYTES_MAX, PROJECT_BYTES_MAX].map(|bytes| bytes.div_ceil(1_024));
                return Err(format!(
                    "it has {own} KiB when compressed; the limit is {each} KiB for one path, and {all} KiB for all"
                ));
            }
            self.archives.insert(secret.to_owned(), bytes);
        }
        Ok(())
    }
}
