//! Sorts the options of a mount, as in mount(8), by the system call that applies them.

use rustix::mount::{MountAttrFlags, MountPropagationFlags};

/// Attributes, each with the option that sets it and the option that cancels that one.
const ATTRIBUTES: [(&str, &str, MountAttrFlags); 9] = [
    ("ro", "rw", MountAttrFlags::MOUNT_ATTR_RDONLY),
    ("nosuid", "suid", MountAttrFlags::MOUNT_ATTR_NOSUID),
    ("nodev", "dev", MountAttrFlags::MOUNT_ATTR_NODEV),
    ("noexec", "exec", MountAttrFlags::MOUNT_ATTR_NOEXEC),
    ("noatime", "atime", MountAttrFlags::MOUNT_ATTR_NOATIME),
    ("relatime", "norelatime", MountAttrFlags::MOUNT_ATTR_RELATIME),
    ("strictatime", "nostrictatime", MountAttrFlags::MOUNT_ATTR_STRICTATIME),
    ("nodiratime", "diratime", MountAttrFlags::MOUNT_ATTR_NODIRATIME),
    ("nosymfollow", "symfollow", MountAttrFlags::MOUNT_ATTR_NOSYMFOLLOW),
];
const PROPAGATIONS: [(&str, MountPropagationFlags); 4] = [
    ("private", MountPropagationFlags::PRIVATE),
    ("slave", MountPropagationFlags::DOWNSTREAM),
    ("shared", MountPropagationFlags::SHARED),
    ("unbindable", MountPropagationFlags::UNBINDABLE),
];

/// The options of a mount. They only add attributes, so a bind mount keeps the restrictions of its source.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Options<'a> {
    /// Attributes of the mount itself.
    pub own: MountAttrFlags,
    /// Attributes of the mount and of all mounts below it.
    pub whole: MountAttrFlags,
    /// Whether a bind mount includes the mounts below its source.
    pub is_recursive: bool,
    pub propagation: Option<MountPropagationFlags>,
    /// Options for the file system, as `KEY` or `KEY=VALUE`.
    pub data: Vec<&'a str>,
}

impl<'a> Options<'a> {
    /// Reads the options. A later option overrides an earlier one, and a leading `r` means "recursive".
    pub fn parse(words: &'a [String]) -> Self {
        let none = MountAttrFlags::empty();
        let mut all = Self { own: none, whole: none, is_recursive: false, propagation: None, data: Vec::new() };
        for word in words {
            let recursive = word.strip_prefix('r').unwrap_or_default();
            if change(&mut all.own, word) || change(&mut all.whole, recursive) {
                continue;
            }
            let propagation = propagation(word).or(propagation(recursive).map(|one| one | MountPropagationFlags::REC));
            match word.as_str() {
                _ if propagation.is_some() => all.propagation = propagation,
                "rbind" => all.is_recursive = true,
                "" | "bind" | "defaults" | "remount" => {}
                other => all.data.push(other),
            }
        }
        all
    }
}

/// Applies an option to the attributes. Returns `false` if the option is not about attributes.
fn change(attributes: &mut MountAttrFlags, word: &str) -> bool {
    let Some((on, _, attribute)) = ATTRIBUTES.into_iter().find(|(on, off, _)| word == *on || word == *off) else {
        return false;
    };
    // The three rules for access times exclude each other.
    if word == on && MountAttrFlags::MOUNT_ATTR__ATIME.contains(attribute) {
        attributes.remove(MountAttrFlags::MOUNT_ATTR__ATIME);
    }
    attributes.set(attribute, word == on);
    true
}

fn propagation(word: &str) -> Option<MountPropagationFlags> {
    PROPAGATIONS.into_iter().find(|(name, _)| *name == word).map(|(_, flags)| flags)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(line: &str) -> Vec<String> {
        line.split(',').map(str::to_owned).collect()
    }

    #[test]
    fn options_are_attributes_propagation_or_data() {
        let expected = Options {
            own: MountAttrFlags::MOUNT_ATTR_RDONLY | MountAttrFlags::MOUNT_ATTR_NOSUID,
            whole: MountAttrFlags::MOUNT_ATTR_RDONLY,
            is_recursive: true,
            propagation: Some(MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC),
            data: vec!["size=1k", "sync"],
        };
        assert_eq!(Options::parse(&words("rbind,rslave,nosuid,size=1k,defaults,sync,rro,ro")), expected);
    }

    #[test]
    fn a_later_option_overrides_an_earlier_one() {
        for (line, expected) in [
            ("ro,rw", MountAttrFlags::empty()),
            ("exec,noexec", MountAttrFlags::MOUNT_ATTR_NOEXEC),
            ("noatime,strictatime", MountAttrFlags::MOUNT_ATTR_STRICTATIME),
            ("nodiratime,noatime,relatime", MountAttrFlags::MOUNT_ATTR_NODIRATIME),
        ] {
            assert_eq!(Options::parse(&words(line)).own, expected, "{line}");
        }
    }
}
