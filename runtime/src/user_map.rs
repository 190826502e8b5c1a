//! The users and groups of the host that a container's users and groups stand for (`userns-remap`).

use std::fmt::Write as _;

use serde::{Deserialize, Serialize};

/// Consecutive ids of the host, as in a line of `/etc/subuid`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdRange {
    pub first: u32,
    pub count: u32,
}

/// Maps the ids of a container to those of the host. The container's ids begin with 0, and fill the ranges in order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserMap {
    pub users: Vec<IdRange>,
    pub groups: Vec<IdRange>,
}

/// A container uses an id for which the host has reserved none.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{kind} {id} is outside the {count} ids that userns-remap gives containers; use a lower id, or extend {file}")]
pub struct Unmapped {
    kind: &'static str,
    file: &'static str,
    id: u32,
    count: u64,
}

impl UserMap {
    /// Returns the host's id for a user of the container.
    ///
    /// # Errors
    /// If the ranges end before this id.
    pub fn user(&self, id: u32) -> Result<u32, Unmapped> {
        on_host(&self.users, id).map_err(|count| Unmapped { kind: "user", file: "/etc/subuid", id, count })
    }

    /// Returns the host's id for a group of the container.
    ///
    /// # Errors
    /// If the ranges end before this id.
    pub fn group(&self, id: u32) -> Result<u32, Unmapped> {
        on_host(&self.groups, id).map_err(|count| Unmapped { kind: "group", file: "/etc/subgid", id, count })
    }

    /// Returns the host's ids for a user and a group of the container.
    ///
    /// # Errors
    /// If the ranges end before one of the ids.
    pub fn owner(&self, user: u32, group: u32) -> Result<(u32, u32), Unmapped> {
        Ok((self.user(user)?, self.group(group)?))
    }

    /// Returns the names of the kernel's two map files in `/proc/PID`, each with its content.
    pub(crate) fn files(&self) -> [(&'static str, String); 2] {
        [("uid_map", lines(&self.users)), ("gid_map", lines(&self.groups))]
    }
}

/// Returns the host's id, or the number of ids in the ranges if they end before `id`.
fn on_host(ranges: &[IdRange], id: u32) -> Result<u32, u64> {
    let mut rest = id;
    for range in ranges {
        match rest.checked_sub(range.count) {
            Some(left) => rest = left,
            None => return Ok(range.first.saturating_add(rest)),
        }
    }
    Err(ranges.iter().map(|range| u64::from(range.count)).sum())
}

fn lines(ranges: &[IdRange]) -> String {
    let (mut text, mut inside) = (String::new(), 0_u64);
    for IdRange { first, count } in ranges {
        let _ = writeln!(text, "{inside} {first} {count}");
        inside += u64::from(*count);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_fill_the_ranges_in_order_and_end_with_them() {
        let users = vec![IdRange { first: 500_000, count: 1_000 }, IdRange { first: 100_000, count: 10 }];
        let map = UserMap { users, groups: vec![IdRange { first: 200_000, count: 5 }] };
        let on_host = [0, 999, 1_000, 1_009].map(|id| map.user(id).unwrap());
        assert_eq!(on_host, [500_000, 500_999, 100_000, 100_009]);
        let error = map.user(1_010).unwrap_err().to_string();
        assert!(error.starts_with("user 1010 is outside the 1010 ids"), "{error}");
        assert!(map.owner(0, 5).unwrap_err().to_string().ends_with("/etc/subgid"));
        assert_eq!(map.files()[0], ("uid_map", "0 500000 1000\n1000 100000 10\n".to_owned()));
    }
}
