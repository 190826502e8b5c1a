//! Looks up the owner that `--chown` or `USER` names.

use std::io::Read as _;
use std::path::Path;

use rswarm_image::Merged;
use rswarm_runtime::resolve_user;

use crate::failure::{Result, blocking};
use crate::limits::TEXT_BYTES_MAX;
use crate::stage::Snapshot;

/// A user and a group.
#[derive(Debug, PartialEq, Eq)]
pub struct Owner {
    pub ids: (u32, u32),
    /// A sentence for each name that the stage does not have.
    pub unknown: Vec<String>,
}

impl Owner {
    /// Looks up `USER[:GROUP]` in the files of a stage, as Docker does. A number without a group is also the group. An
    /// unknown user is root, and an unknown group is the user's own.
    pub async fn of(text: &str, files: &Snapshot) -> Result<Self> {
        let (text, folders) = (text.to_owned(), files.folders());
        blocking(move || {
            let files = Merged::open(&folders)?;
            Self::look_up(&text, |path| {
                let mut bytes = Vec::new();
                if let Some(file) = files.open_file(Path::new(path))? {
                    file.take(TEXT_BYTES_MAX).read_to_end(&mut bytes)?;
                }
                Ok(String::from_utf8_lossy(&bytes).into_owned())
            })
        })
        .await
    }

    fn look_up(text: &str, read: impl Fn(&str) -> Result<String>) -> Result<Self> {
        let (user, group) = text.split_once(':').unwrap_or((text, ""));
        let number = |name: &str| if name == "root" { Some(0) } else { name.parse::<u32>().ok() };
        let mut owner = Self { ids: number(user).map_or((0, 0), |id| (id, id)), unknown: Vec::new() };
        if !user.is_empty() && number(user).is_none() {
            match resolve_user(user, &[], &read("etc/passwd")?, "") {
                Ok(found) => owner.ids = (found.uid, found.gid),
                Err(_) => owner.unknown.push(format!("user \"{user}\" is not in /etc/passwd")),
            }
        }
        if let Some(id) = number(group) {
            owner.ids.1 = id;
        } else if !group.is_empty() {
            match resolve_user(&format!("0:{group}"), &[], "", &read("etc/group")?) {
                Ok(found) => owner.ids.1 = found.gid,
                Err(_) => owner.unknown.push(format!("group \"{group}\" is not in /etc/group")),
            }
        }
        Ok(owner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_names_are_reported_and_replaced_as_in_docker() {
        let read = |path: &str| Ok(if path == "etc/passwd" { "web:x:15:100::/:" } else { "staff:x:50:" }.to_owned());
        for (text, ids, unknown) in [
            ("web", (15, 100), 0),
            ("web:staff", (15, 50), 0),
            ("web:root", (15, 0), 0),
            (":staff", (0, 50), 0),
            ("15", (15, 15), 0),
            ("web:web", (15, 100), 1),
            ("7:nogroup", (7, 7), 1),
            ("stranger:staff", (0, 50), 1),
            ("stranger:stranger", (0, 0), 2),
        ] {
            let owner = Owner::look_up(text, read).expect("read");
            assert_eq!((owner.ids, owner.unknown.len()), (ids, unknown), "{text}");
        }
    }
}
