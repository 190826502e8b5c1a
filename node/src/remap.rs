//! The setting `userns-remap`: finds the ids that the host has reserved for containers in `/etc/subuid` and
//! `/etc/subgid`.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write as _};
use std::path::{Path, PathBuf};

use nix::unistd::{Gid, Group, Uid, User};
use rswarm_runtime::{IdRange, UserMap};
use rswarm_types::sort::SortExt;

const USERS_FILE: &str = "/etc/subuid";
const GROUPS_FILE: &str = "/etc/subgid";
/// The name that `default` stands for. Docker uses the same one, so bind mounts keep working after a move from Docker.
const DEFAULT_NAME: &str = "dockremap";
/// New ranges start at this id or later and have this size, as with `useradd`.
const FIRST_ID: u32 = 100_000;
const NEW_IDS: u32 = 65_536;
/// Maximum number of ranges, which keeps a map within the one page that the kernel reads.
const RANGES_MAX: usize = 100;

/// A value of `userns-remap`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Remap {
    /// The ranges of [`DEFAULT_NAME`], which the daemon adds if they are missing.
    Default,
    /// The ranges of a user and of a group, each by name or id.
    Named { user: String, group: Option<String> },
}

/// `userns-remap` is invalid, or its ids cannot be found.
#[derive(Debug, thiserror::Error)]
pub enum RemapError {
    #[error("invalid --userns-remap \"{0}\": must be default, USER or USER:GROUP, each as a name or an id")]
    Form(String),
    #[error(
        "invalid --userns-remap: {} has no ids for \"{name}\"\n       add a line such as {name}:{free}:{NEW_IDS}",
        path.display()
    )]
    NoRange { path: PathBuf, name: String, free: u32 },
    #[error("invalid --userns-remap: {}: line \"{line}\" {problem}", path.display())]
    Line { path: PathBuf, line: String, problem: &'static str },
    #[error("cannot read or extend {} for --userns-remap", path.display())]
    Io { path: PathBuf, source: io::Error },
}

impl Remap {
    /// Reads the setting; an empty text means no remapping.
    pub(crate) fn parse(text: &str) -> Result<Option<Self>, RemapError> {
        let is_name = |name: &str| !name.is_empty() && !name.contains(|c: char| c == ':' || c.is_whitespace());
        let (user, group) = text.split_once(':').map_or((text, None), |(user, group)| (user, Some(group)));
        match text {
            "" => Ok(None),
            "default" | "default:default" => Ok(Some(Self::Default)),
            _ if is_name(user) && group.is_none_or(is_name) => {
                Ok(Some(Self::Named { user: user.into(), group: group.map(Into::into) }))
            }
            _ => Err(RemapError::Form(text.into())),
        }
    }

    /// Checks that the ranges exist, or that the daemon will add them. Changes no file.
    pub(crate) fn check(&self) -> Result<(), RemapError> {
        if *self == Self::Default { Ok(()) } else { self.map().map(drop) }
    }

    /// Returns the ids for containers.
    pub(crate) fn map(&self) -> Result<UserMap, RemapError> {
        self.map_in(Path::new(USERS_FILE), Path::new(GROUPS_FILE))
    }

    fn map_in(&self, users_file: &Path, groups_file: &Path) -> Result<UserMap, RemapError> {
        let (user, group) = match self {
            Self::Default => (DEFAULT_NAME, None),
            Self::Named { user, group } => (user.as_str(), group.as_deref()),
        };
        let of_user = user_names(user);
        let of_group = group.map_or_else(|| of_user.clone(), group_names);
        let adds = *self == Self::Default;
        Ok(UserMap { users: ranges(users_file, &of_user, adds)?, groups: ranges(groups_file, &of_group, adds)? })
    }
}

/// Returns the given text, followed by the user's name and id if the user exists. The files may contain either.
fn user_names(text: &str) -> Vec<String> {
    let found = text.parse().map_or_else(|_| User::from_name(text), |id| User::from_uid(Uid::from_raw(id)));
    let known = found.ok().flatten().into_iter().flat_map(|user| [user.name, user.uid.to_string()]);
    [text.to_owned()].into_iter().chain(known).collect()
}

/// Does the same as [`user_names`] for a group.
fn group_names(text: &str) -> Vec<String> {
    let found = text.parse().map_or_else(|_| Group::from_name(text), |id| Group::from_gid(Gid::from_raw(id)));
    let known = found.ok().flatten().into_iter().flat_map(|group| [group.name, group.gid.to_string()]);
    [text.to_owned()].into_iter().chain(known).collect()
}

/// Reads the ranges of an owner with these names. If there are none and `adds` is set, appends one to the file.
fn ranges(path: &Path, names: &[String], adds: bool) -> Result<Vec<IdRange>, RemapError> {
    let io = |source| RemapError::Io { path: path.into(), source };
    let text = match fs::read_to_string(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => String::new(),
        read => read.map_err(io)?,
    };
    let (mut own, mut taken): (Vec<IdRange>, Vec<IdRange>) = (Vec::new(), Vec::new());
    for line in text.lines().map(str::trim) {
        let Some((name, numbers)) = line.split_once(':') else { continue };
        let range = range(numbers);
        taken.extend(range);
        if !names.iter().any(|own| own == name) {
            continue;
        }
        let wrong = |problem| Err(RemapError::Line { path: path.into(), line: line.into(), problem });
        match range {
            None => return wrong("is not NAME:FIRST:COUNT with ids below 4294967295"),
            Some(range) if range.first == 0 => return wrong("contains the host's root"),
            Some(range) if own.iter().any(|other| overlap(*other, range)) => return wrong("overlaps an earlier one"),
            Some(_) if own.len() == RANGES_MAX => return wrong("is one range too many"),
            Some(range) => own.push(range),
        }
    }
    if !own.is_empty() {
        return Ok(own);
    }
    let (name, new) = (names.first().cloned().unwrap_or_default(), free_range(taken));
    if !adds {
        return Err(RemapError::NoRange { path: path.into(), name, free: new.first });
    }
    let start = if text.is_empty() || text.ends_with('\n') { "" } else { "\n" };
    let mut file = File::options().create(true).append(true).open(path).map_err(io)?;
    let line = format!("{start}{name}:{}:{}\n", new.first, new.count);
    file.write_all(line.as_bytes()).and_then(|()| file.sync_all()).map_err(io)?;
    tracing::info!(file = %path.display(), first = new.first, "reserved ids for userns-remap");
    Ok(vec![new])
}

/// Reads `FIRST:COUNT`.
fn range(text: &str) -> Option<IdRange> {
    let (first, count) = text.split_once(':')?;
    let range = IdRange { first: first.parse().ok()?, count: count.parse().ok()? };
    range.first.checked_add(range.count).filter(|_| range.count > 0).map(|_| range)
}

fn overlap(one: IdRange, other: IdRange) -> bool {
    one.first < other.first.saturating_add(other.count) && other.first < one.first.saturating_add(one.count)
}

/// Returns the lowest new range that overlaps none of the others.
fn free_range(mut taken: Vec<IdRange>) -> IdRange {
    taken.order_by_key(|range| range.first);
    let behind = |new: IdRange, other: IdRange| match overlap(new, other) {
        true => IdRange { first: other.first + other.count, ..new },
        false => new,
    };
    taken.into_iter().fold(IdRange { first: FIRST_ID, count: NEW_IDS }, behind)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the map for a setting, and the content of the users' file afterwards.
    fn map(setting: &str, users: &str, groups: &str) -> (Result<UserMap, String>, String) {
        let dir = tempfile::tempdir().unwrap();
        let files = [dir.path().join("subuid"), dir.path().join("subgid")];
        fs::write(&files[0], users).and_then(|()| fs::write(&files[1], groups)).unwrap();
        let map = Remap::parse(setting).and_then(|remap| remap.unwrap().map_in(&files[0], &files[1]));
        (map.map_err(|error| error.to_string()), fs::read_to_string(&files[0]).unwrap())
    }

    fn firsts(map: Result<UserMap, String>) -> [Vec<u32>; 2] {
        let UserMap { users, groups } = map.unwrap();
        [users, groups].map(|ranges| ranges.iter().map(|range| range.first).collect())
    }

    #[test]
    fn users_and_groups_are_found_by_name_and_id() {
        let users = "ann:300000:1000\n# a remark\nbob:broken\nann:200000:1000\nroot:400000:10\n0:500000:10\n";
        let groups = "ann:600000:1000\nstaff:700000:1000\nroot:800000:10\n";
        assert_eq!(firsts(map("ann", users, groups).0), [vec![300_000, 200_000], vec![600_000]]);
        assert_eq!(firsts(map("ann:staff", users, groups).0)[1], [700_000]);
        assert_eq!(firsts(map("0:0", users, groups).0), [vec![400_000, 500_000], vec![800_000]]);
    }

    #[test]
    fn the_default_uses_dockers_ids_or_reserves_free_ones() {
        let (found, file) = map("default", "dockremap:231072:65536\n", "dockremap:296608:65536\n");
        assert_eq!((firsts(found), file.lines().count()), ([vec![231_072], vec![296_608]], 1));
        let (found, file) = map("default", "bob:170000:65536\nann:100000:65536", "");
        assert_eq!(firsts(found), [vec![235_536], vec![100_000]]);
        assert_eq!(file, "bob:170000:65536\nann:100000:65536\ndockremap:235536:65536\n");
    }

    #[test]
    fn unusable_settings_and_ranges_are_refused() {
        for (setting, users, words) in [
            ("a:b:c", "", "must be default, USER or USER:GROUP"),
            ("ann:", "", "must be default"),
            ("ann", "bob:100000:65536", "add a line such as ann:165536:65536"),
            ("ann", "ann:0:65536", "contains the host's root"),
            ("ann", "ann:100000:0", "is not NAME:FIRST:COUNT"),
            ("ann", "ann:4294967295:2", "is not NAME:FIRST:COUNT"),
            ("ann", "ann:100000:10\nann:100009:10", "overlaps an earlier one"),
        ] {
            let (error, file) = map(setting, users, "ann:100000:10");
            assert!(error.as_ref().is_err_and(|error| error.contains(words)), "{setting}: {error:?}");
            assert_eq!(file, users);
        }
    }
}
