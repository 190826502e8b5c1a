//! Resolves the user of a container's process with the image's own `/etc/passwd` and `/etc/group`.

use rswarm_types::sort::SortExt;

/// A user with numeric ids.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct User {
    pub uid: u32,
    pub gid: u32,
    /// All groups of the process. They include the primary group, because a set-group-ID program could otherwise leave
    /// it, and then open files that deny access to this group.
    pub groups: Vec<u32>,
    /// Value of `HOME`.
    pub home: String,
}

/// The image does not contain this user or group.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UserError {
    #[error("user \"{0}\" is not in the image's /etc/passwd and is not a number")]
    NoUser(String),
    #[error("group \"{0}\" is not in the image's /etc/group and is not a number")]
    NoGroup(String),
}

/// Resolves `name|uid[:group|gid]` (empty = root) and additional `groups`, as Docker does.
///
/// A number is never used as a name. Without a group, the user has the primary group from `passwd`, and all groups that
/// list the user as a member. With a group, the user has only that one.
///
/// # Errors
/// Returns an error if `passwd` or `group` does not contain a name.
pub fn resolve(user: &str, groups: &[String], passwd: &str, group: &str) -> Result<User, UserError> {
    let (who, wanted_group) = user.split_once(':').unwrap_or((user, ""));
    let who = if who.is_empty() { "0" } else { who };
    let uid = number(who);
    let account = accounts(passwd).find(|account| match uid {
        Some(uid) => account.uid == uid,
        None => account.name == who,
    });
    let account = match (account, uid) {
        (Some(account), _) => account,
        (None, Some(uid)) => Account { name: "", uid, gid: 0, home: "" },
        (None, None) => return Err(UserError::NoUser(who.to_owned())),
    };
    let group_of = |wanted: &str| {
        let found = match number(wanted) {
            None => entries(group).find(|(name, ..)| *name == wanted).map(|(_, gid, _)| gid),
            given => given,
        };
        found.ok_or_else(|| UserError::NoGroup(wanted.to_owned()))
    };
    let mut found = User { uid: account.uid, gid: account.gid, groups: Vec::new(), home: account.home.to_owned() };
    if wanted_group.is_empty() {
        let is_member = |members: &str| members.split(',').any(|member| member.trim() == account.name);
        let listed = entries(group).filter(|(_, _, members)| !account.name.is_empty() && is_member(members));
        found.groups.extend(listed.map(|(_, gid, _)| gid));
    } else {
        found.gid = group_of(wanted_group)?;
    }
    for wanted in groups {
        found.groups.push(group_of(wanted)?);
    }
    found.groups.push(found.gid);
    found.groups.order();
    found.groups.dedup();
    if found.home.is_empty() {
        "/".clone_into(&mut found.home);
    }
    Ok(found)
}

/// An entry of `/etc/passwd`.
struct Account<'a> {
    name: &'a str,
    uid: u32,
    gid: u32,
    home: &'a str,
}

/// Returns the accounts that have a valid uid. Some images have incomplete entries, whose missing fields are treated as
/// empty. Entries without a valid uid are skipped, so that their users do not become root.
fn accounts(passwd: &str) -> impl Iterator<Item = Account<'_>> {
    passwd.lines().filter_map(|line| {
        let fields: Vec<&str> = line.trim().split(':').collect();
        let field = |place: usize| fields.get(place).copied().unwrap_or_default();
        let uid = number(field(2))?;
        Some(Account { name: field(0), uid, gid: number(field(3)).unwrap_or(0), home: field(5) })
    })
}

/// Returns the name, gid and members of each group.
fn entries(group: &str) -> impl Iterator<Item = (&str, u32, &str)> {
    group.lines().filter_map(|line| {
        let mut fields = line.trim().split(':');
        let name = fields.next()?;
        let gid = number(fields.nth(1)?)?;
        Some((name, gid, fields.next().unwrap_or("")))
    })
}

/// Parses an id. The kernel reads the largest number as "do not change", so the process would stay root.
fn number(text: &str) -> Option<u32> {
    text.trim().parse().ok().filter(|id| *id != u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const PASSWD: &str = "root:x:0:0:root:/root:/bin/sh\nweb:x:33:33:web:/var/www:/bin/false\nbroken\n\n# note\n\
                          app:x:1000:1001::/home/app\r\nshort:x:1002:1002\n+::::::\nodd:x:none:5::/:\n77:x:78:78::/n:\n";
    const GROUP: &str = "root:x:0:\nweb:x:33:\nlogs:x:4:other,web\nwheel:x:10:root,web\nbare:x:11\n staff:x: 50 :app, web\n\
                         nothing\n:::\napp:x:1001:\r\n";

    fn check(user: &str, groups: &[&str], expected: Result<(u32, u32, &[u32], &str), &str>) {
        let groups: Vec<String> = groups.iter().map(|g| (*g).to_owned()).collect();
        let got = resolve(user, &groups, PASSWD, GROUP).map_err(|e| e.to_string());
        let expected = expected
            .map(|(uid, gid, groups, home)| User { uid, gid, groups: groups.to_vec(), home: home.to_owned() })
            .map_err(str::to_owned);
        assert_eq!(got, expected, "{user}");
    }

    #[test]
    fn names_and_numbers_resolve_as_docker_does() {
        check("", &[], Ok((0, 0, &[0, 10], "/root")));
        check("web", &[], Ok((33, 33, &[4, 10, 33, 50], "/var/www")));
        check("33", &[], Ok((33, 33, &[4, 10, 33, 50], "/var/www")));
        check("1005", &[], Ok((1005, 0, &[0], "/")));
        check("1005:1001", &[], Ok((1005, 1001, &[1001], "/")));
        check("web:logs", &[], Ok((33, 4, &[4], "/var/www")));
        check("web:0", &["logs", "77"], Ok((33, 0, &[0, 4, 77], "/var/www")));
        check(":5", &[], Ok((0, 5, &[5], "/root")));
        check("web:", &[], Ok((33, 33, &[4, 10, 33, 50], "/var/www")));
        check("nobody", &[], Err("user \"nobody\" is not in the image's /etc/passwd and is not a number"));
        check("0:staf", &[], Err("group \"staf\" is not in the image's /etc/group and is not a number"));
        check("0", &["x"], Err("group \"x\" is not in the image's /etc/group and is not a number"));
    }

    #[test]
    fn the_id_that_the_kernel_ignores_is_refused() {
        for user in ["4294967295", "1:4294967295", "last"] {
            assert!(resolve(user, &[], "last:x:4294967295:1::/:\n", "").is_err(), "{user}");
        }
    }

    #[test]
    fn lines_with_missing_fields_are_read_as_far_as_possible() {
        check("app", &[], Ok((1000, 1001, &[50, 1001], "/home/app")));
        check("1000", &[], Ok((1000, 1001, &[50, 1001], "/home/app")));
        check("1000:app", &["bare"], Ok((1000, 1001, &[11, 1001], "/home/app")));
        check("short", &[], Ok((1002, 1002, &[1002], "/")));
        check("odd", &[], Err("user \"odd\" is not in the image's /etc/passwd and is not a number"));
        check("broken", &[], Err("user \"broken\" is not in the image's /etc/passwd and is not a number"));
        // This number is also the name of a user.
        check("77", &[], Ok((77, 0, &[0], "/")));
    }
}
