//! Values of `--mount` and `--tmpfs`, and the short volume syntax of compose files.

use super::csv::split_csv;
use super::{ParseError, parse_bytes, parse_go_bool};
use crate::spec::{Mount, MountKind};

const MOUNT_ALLOWED: &str = "[type=volume|bind|tmpfs|image,][source=NAME|PATH,]target=PATH[,readonly]\
                             [,bind-*|volume-*|tmpfs-*|image-* options]";
const VOLUME_ALLOWED: &str = "[NAME|PATH:]TARGET[:ro|rw|nocopy|PROPAGATION], e.g. data:/var/lib/data";
const TMPFS_ALLOWED: &str = "TARGET[:size=SIZE,mode=OCTAL,ro,exec,suid,dev,uid=ID,gid=ID,…], e.g. /run:size=64m";

/// Driver for volumes that are folders on their node or mounts by the node's kernel.
pub const LOCAL_DRIVER: &str = "local";

/// Allowed values of `bind-propagation`.
pub const PROPAGATIONS: [&str; 6] = ["rprivate", "private", "rshared", "shared", "rslave", "slave"];

/// Options of the short volume syntax that have no effect, neither here nor in Docker.
const IGNORED_OPTIONS: [&str; 5] = ["z", "Z", "cached", "delegated", "consistent"];

/// Default mount options of a tmpfs (Docker's). The same word without `no` turns an option off.
pub const TMPFS_DEFAULTS: [&str; 3] = ["noexec", "nosuid", "nodev"];

/// Other mount options of a tmpfs; see mount(8).
const TMPFS_WORDS: [&str; 7] = ["exec", "suid", "dev", "noatime", "nodiratime", "relatime", "strictatime"];
const TMPFS_VALUES: [&str; 5] = ["uid", "gid", "nr_inodes", "nr_blocks", "mpol"];

/// Volume in the short syntax.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ShortVolume {
    pub mount: Mount,
    /// Options without effect, for a warning.
    pub ignored: Vec<String>,
    /// Unknown options.
    pub unknown: Vec<String>,
}

/// Parses `--mount`: `key=value` pairs, separated by commas.
///
/// # Errors
/// Returns an error if a key is unknown, if the target is missing, or if an option belongs to another mount type. The
/// types npipe and cluster are not supported.
pub fn parse_mount(text: &str) -> Result<Mount, ParseError> {
    let error = |problem: String| ParseError::new(text, problem, MOUNT_ALLOWED);
    let mut mount = Mount::default();
    let mut groups = Vec::new();
    for field in split_csv(text).map_err(error)? {
        let (key, value) = match field.split_once('=') {
            Some((key, value)) => (key.trim().to_ascii_lowercase(), Some(value)),
            None => (field.trim().to_ascii_lowercase(), None),
        };
        set(&mut mount, &key, value).map_err(error)?;
        if let Some((group, _)) = key.split_once('-') {
            groups.push((group.to_owned(), key));
        }
    }
    if mount.target.is_empty() {
        return Err(error("no target".into()));
    }
    if mount.bind.writable_below && !mount.read_only {
        return Err(error("bind-recursive=writable needs readonly".into()));
    }
    mount.read_only |= mount.kind == MountKind::Image;
    let kind = mount.kind.to_string();
    match groups.into_iter().find(|(group, _)| *group != kind) {
        Some((_, key)) => Err(error(format!("option {key} is not allowed with type {kind}"))),
        None => Ok(mount),
    }
}

fn set(mount: &mut Mount, key: &str, value: Option<&str>) -> Result<(), String> {
    let flag = || match value {
        None => Ok(true),
        Some(text) => parse_go_bool(text).ok_or_else(|| format!("{key} is \"{text}\", not true or false")),
    };
    match key {
        "readonly" | "ro" => mount.read_only = flag()?,
        "bind-nonrecursive" => mount.bind.non_recursive = flag()?,
        "bind-create-src" => mount.bind.create_source = flag()?,
        "volume-nocopy" => mount.volume.no_copy = flag()?,
        _ => {
            let Some(value) = value else {
                return Err(format!("\"{key}\" is not KEY=VALUE"));
            };
            set_value(mount, key, value)?;
        }
    }
    Ok(())
}

fn set_value(mount: &mut Mount, key: &str, value: &str) -> Result<(), String> {
    match key {
        "type" => mount.kind = value.parse().map_err(|bad: ParseError| bad.problem)?,
        "source" | "src" => mount.source = value.into(),
        "target" | "dst" | "destination" => mount.target = value.into(),
        // This option is for file sharing on macOS. On Linux, all values have the same effect.
        "consistency" => match value {
            "default" | "consistent" | "cached" | "delegated" => {}
            _ => return Err(format!("consistency is \"{value}\"")),
        },
        "bind-propagation" if PROPAGATIONS.contains(&value) => mount.bind.propagation = value.into(),
        "bind-propagation" => {
            return Err(format!("bind-propagation is \"{value}\", not one of {}", PROPAGATIONS.join(", ")));
        }
        "bind-recursive" => match value {
            "enabled" => mount.bind.non_recursive = false,
            "disabled" => mount.bind.non_recursive = true,
            "writable" => mount.bind.writable_below = true,
            // Recursive read-only is the default on every kernel, so this value changes nothing.
            "readonly" => mount.bind.non_recursive = false,
            _ => return Err(format!("bind-recursive is \"{value}\", not enabled, disabled, writable or readonly")),
        },
        "volume-driver" => mount.volume.driver = driver_name(value),
        "volume-opt" => {
            let (name, text) = value.split_once('=').unwrap_or((value, ""));
            mount.volume.options.insert(name.into(), text.into());
        }
        "volume-label" => {
            let (name, text) = value.split_once('=').unwrap_or((value, ""));
            mount.volume.labels.insert(name.into(), text.into());
        }
        "volume-subpath" => mount.volume.subpath = value.into(),
        "image-subpath" => mount.image_subpath = value.into(),
        "tmpfs-size" => {
            mount.tmpfs.size =
                parse_bytes(value).map_err(|bad| format!("tmpfs-size is \"{value}\": {}", bad.problem))?
        }
        "tmpfs-mode" => {
            mount.tmpfs.mode =
                Some(octal(value).ok_or_else(|| format!("tmpfs-mode is \"{value}\", not an octal mode"))?)
        }
        _ => return Err(format!("unknown key \"{key}\"")),
    }
    Ok(())
}

/// Returns the name of a driver as specs store it: empty for the local driver.
#[must_use]
pub fn driver_name(text: &str) -> String {
    if text == LOCAL_DRIVER { String::new() } else { text.into() }
}

fn octal(text: &str) -> Option<u32> {
    u32::from_str_radix(text.strip_prefix("0o").unwrap_or(text), 8).ok().filter(|mode| *mode <= 0o7777)
}

/// Checks that a path is not written in Windows syntax, which cannot be a path on a node.
///
/// # Errors
/// Returns only the problem. The caller adds the complete value to the message.
pub fn check_node_path(path: &str) -> Result<(), String> {
    if begins_with_drive(path) {
        return Err(format!("\"{path}\" is a Windows path; use a path on the nodes, e.g. /srv/site"));
    }
    if [r".\", r"..\", r"\\"].iter().any(|start| path.starts_with(start)) {
        return Err(format!("\"{path}\" is written like a Windows path; use {}", path.replace('\\', "/")));
    }
    Ok(())
}

/// Returns whether the text starts with a Windows drive, `C:\` or `C:/`.
fn begins_with_drive(path: &str) -> bool {
    matches!(path.as_bytes(), [drive, b':', b'\\' | b'/', ..] if drive.is_ascii_alphabetic())
}

/// Returns the source of a volume in the short syntax. The source may be a Windows path, which contains a colon.
fn source_of(text: &str) -> &str {
    let mut colons = text.match_indices(':').map(|(at, _)| at);
    let (first, second) = (colons.next(), colons.next());
    // In `c:/data` and `c:/data:ro`, the source is a volume named c.
    let has_drive =
        begins_with_drive(text) && second.map_or(text.contains('\\'), |end| text[end + 1..].starts_with(['/', '\\']));
    let end = if has_drive { second } else { first };
    &text[..end.unwrap_or(text.len())]
}

/// Parses `SOURCE:TARGET[:OPTIONS]` or `TARGET`.
///
/// A source that starts with `.`, `/` or `~` is a path, which the caller must make absolute. Any other source is the
/// name of a volume.
///
/// # Errors
/// Returns an error if a part is empty, if there are too many parts, for a Windows path, or if an option is unknown.
pub fn parse_volume(text: &str) -> Result<ShortVolume, ParseError> {
    let volume = parse_compose_volume(text)?;
    match volume.unknown.first() {
        None => Ok(volume),
        Some(option) => Err(ParseError::new(text, format!("unknown option \"{option}\""), VOLUME_ALLOWED)),
    }
}

/// Parses the short syntax in a compose file, where Docker ignores unknown options.
///
/// # Errors
/// Returns an error if a part is empty, if there are too many parts, or for a Windows path.
pub fn parse_compose_volume(text: &str) -> Result<ShortVolume, ParseError> {
    let error = |problem: String| ParseError::new(text, problem, VOLUME_ALLOWED);
    check_node_path(source_of(text)).map_err(error)?;
    let mut volume = ShortVolume::default();
    let parts: Vec<&str> = text.split(':').collect();
    if parts.iter().any(|part| part.is_empty()) {
        return Err(error("a part between the colons is empty".into()));
    }
    let mount = &mut volume.mount;
    let options = match parts[..] {
        [target] => {
            mount.target = target.into();
            ""
        }
        [source, target] => {
            (mount.source, mount.target) = (source.into(), target.into());
            ""
        }
        [source, target, options] => {
            (mount.source, mount.target) = (source.into(), target.into());
            options
        }
        _ => return Err(error("too many colons".into())),
    };
    if mount.source.starts_with(['.', '/', '~']) {
        mount.kind = MountKind::Bind;
    }
    for option in options.split(',').filter(|o| !o.is_empty()) {
        match option {
            "ro" => mount.read_only = true,
            "rw" => mount.read_only = false,
            "nocopy" if mount.kind == MountKind::Volume => mount.volume.no_copy = true,
            _ if PROPAGATIONS.contains(&option) && mount.kind == MountKind::Bind => {
                mount.bind.propagation = option.into()
            }
            _ if IGNORED_OPTIONS.contains(&option) => volume.ignored.push(option.into()),
            _ => volume.unknown.push(option.into()),
        }
    }
    Ok(volume)
}

/// Parses `TARGET[:OPTIONS]` from `--tmpfs` or `tmpfs` in a compose file.
///
/// # Errors
/// Returns an error if the target is empty or an option is unknown.
pub fn parse_tmpfs(text: &str) -> Result<Mount, ParseError> {
    let error = |problem: String| ParseError::new(text, problem, TMPFS_ALLOWED);
    let (target, options) = text.split_once(':').unwrap_or((text, ""));
    if target.is_empty() {
        return Err(error("no target".into()));
    }
    let mut mount = Mount { kind: MountKind::Tmpfs, target: target.into(), ..Mount::default() };
    for option in options.split(',').filter(|o| !o.is_empty()) {
        match option.split_once('=') {
            None if option == "ro" => mount.read_only = true,
            None if option == "rw" => mount.read_only = false,
            // If a word and its opposite are given, the last one applies.
            None if TMPFS_DEFAULTS.contains(&option) => mount.tmpfs.options.retain(|other| *other != option[2..]),
            None if TMPFS_WORDS.contains(&option) => mount.tmpfs.options.push(option.into()),
            Some(("size", value)) if value.ends_with('%') => mount.tmpfs.options.push(option.into()),
            Some(("size", value)) => set_value(&mut mount, "tmpfs-size", value).map_err(error)?,
            Some(("mode", value)) => set_value(&mut mount, "tmpfs-mode", value).map_err(error)?,
            Some((key, value)) if TMPFS_VALUES.contains(&key) && !value.is_empty() => {
                mount.tmpfs.options.push(option.into());
            }
            _ => return Err(error(format!("unknown option \"{option}\""))),
        }
    }
    Ok(mount)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::{BindOptions, TmpfsOptions, VolumeOptions};
    use crate::units::Bytes;
    use proptest::prelude::*;

    #[test]
    fn mounts_are_read_with_their_options() {
        let cases = [
            ("source=data,target=/data", Mount { source: "data".into(), target: "/data".into(), ..Mount::default() }),
            ("target=/cache", Mount { target: "/cache".into(), ..Mount::default() }),
            (
                "type=bind,src=/srv,dst=/srv,readonly,bind-propagation=rslave,bind-recursive=disabled,consistency=cached",
                Mount {
                    kind: MountKind::Bind,
                    source: "/srv".into(),
                    target: "/srv".into(),
                    read_only: true,
                    bind: BindOptions { propagation: "rslave".into(), non_recursive: true, ..BindOptions::default() },
                    ..Mount::default()
                },
            ),
            (
                "type=tmpfs,destination=/run,tmpfs-size=64m,tmpfs-mode=0755,ro=false",
                Mount {
                    kind: MountKind::Tmpfs,
                    target: "/run".into(),
                    tmpfs: TmpfsOptions { size: Bytes(64 << 20), mode: Some(0o755), options: vec![] },
                    ..Mount::default()
                },
            ),
            (
                "type=volume,source=a,target=/a,volume-driver=local,\"volume-label=k=v,w\",volume-nocopy=true,volume-subpath=x/y",
                Mount {
                    source: "a".into(),
                    target: "/a".into(),
                    volume: VolumeOptions {
                        no_copy: true,
                        labels: [("k".to_string(), "v,w".to_string())].into(),
                        subpath: "x/y".into(),
                        ..VolumeOptions::default()
                    },
                    ..Mount::default()
                },
            ),
            (
                "source=a,target=/a,volume-driver=vieux/sshfs,volume-opt=sshcmd=me@host:/a=b,volume-opt=quiet",
                Mount {
                    source: "a".into(),
                    target: "/a".into(),
                    volume: VolumeOptions {
                        driver: "vieux/sshfs".into(),
                        options: [("sshcmd", "me@host:/a=b"), ("quiet", "")]
                            .map(|(name, text)| (name.to_string(), text.to_string()))
                            .into(),
                        ..VolumeOptions::default()
                    },
                    ..Mount::default()
                },
            ),
        ];
        for (text, mount) in cases {
            assert_eq!(parse_mount(text), Ok(mount), "{text}");
        }
    }

    #[test]
    fn bad_mounts_say_what_is_wrong() {
        for (text, problem) in [
            ("type=volume,source=a", "no target"),
            ("type=npipe,target=/a", "mount type npipe is not supported"),
            ("type=cluster,target=/a", "mount type cluster is not supported"),
            ("target=/a,image-subpath=b", "option image-subpath is not allowed with type volume"),
            ("type=nfs,target=/a", "unknown mount type"),
            ("type=bind,src=/a,target=/a,volume-nocopy", "option volume-nocopy is not allowed with type bind"),
            ("type=tmpfs,target=/a,tmpfs-mode=99", "tmpfs-mode is \"99\", not an octal mode"),
            (
                "target=/a,bind-propagation=odd",
                "bind-propagation is \"odd\", not one of rprivate, private, rshared, shared, rslave, slave",
            ),
            ("target=/a,readonly=maybe", "readonly is \"maybe\", not true or false"),
            ("target=/a,target", "\"target\" is not KEY=VALUE"),
            ("target=/a,colour=red", "unknown key \"colour\""),
            ("type=bind,src=/a,target=/a,bind-recursive=writable", "bind-recursive=writable needs readonly"),
        ] {
            assert_eq!(parse_mount(text).unwrap_err().problem, problem, "{text}");
        }
    }

    #[test]
    fn short_volumes_tell_paths_from_names() {
        for (text, kind, source, target, read_only) in [
            ("/cache", MountKind::Volume, "", "/cache", false),
            ("data:/data", MountKind::Volume, "data", "/data", false),
            ("data:/data:ro", MountKind::Volume, "data", "/data", true),
            ("./web:/srv:rw", MountKind::Bind, "./web", "/srv", false),
            ("/var/run/docker.sock:/sock:ro", MountKind::Bind, "/var/run/docker.sock", "/sock", true),
            ("~/x:/x", MountKind::Bind, "~/x", "/x", false),
        ] {
            let mount = parse_volume(text).unwrap().mount;
            assert_eq!(
                (mount.kind, mount.source.as_str(), mount.target.as_str(), mount.read_only),
                (kind, source, target, read_only),
                "{text}"
            );
        }
        assert_eq!(parse_volume("/a:/a:rslave,z").unwrap().ignored, ["z"]);
        assert_eq!(parse_volume("/a:/a:rslave,z").unwrap().mount.bind.propagation, "rslave");
        assert!(parse_volume("a:/a:nocopy").unwrap().mount.volume.no_copy);
        assert_eq!(parse_compose_volume("a:/b:fast").unwrap().unknown, ["fast"]);
        assert!(["c:/data", "c:/data:ro"].iter().all(|text| parse_volume(text).unwrap().mount.source == "c"));
    }

    #[test]
    fn bad_short_volumes_say_what_is_wrong() {
        for (text, problem) in [
            ("", "a part between the colons is empty"),
            ("a::ro", "a part between the colons is empty"),
            ("a:/b:ro:x", "too many colons"),
            ("a:/b:fast", "unknown option \"fast\""),
            ("a:/b:rslave", "unknown option \"rslave\""),
            (
                r"C:\Users\me\site:/srv",
                r#""C:\Users\me\site" is a Windows path; use a path on the nodes, e.g. /srv/site"#,
            ),
            ("d:/site:/srv:ro", r#""d:/site" is a Windows path; use a path on the nodes, e.g. /srv/site"#),
            (r".\web:/srv", r#"".\web" is written like a Windows path; use ./web"#),
        ] {
            assert_eq!(parse_volume(text).unwrap_err().problem, problem, "{text}");
        }
    }

    #[test]
    fn tmpfs_takes_the_options_of_mount() {
        let mount = parse_tmpfs("/run:size=1m,mode=1777").unwrap();
        assert_eq!((mount.target.as_str(), mount.tmpfs.size, mount.tmpfs.mode), ("/run", Bytes(1 << 20), Some(0o1777)));
        for (text, options) in [
            ("/run:rw,noexec,nosuid,nodev,size=64m", &[][..]),
            ("/run:exec,mode=1750,uid=33,gid=33", &["exec", "uid=33", "gid=33"]),
            ("/run:exec,noexec,size=50%", &["size=50%"]),
        ] {
            assert_eq!(parse_tmpfs(text).unwrap().tmpfs.options, options, "{text}");
        }
        assert_eq!(parse_tmpfs("/run:fast").unwrap_err().problem, "unknown option \"fast\"");
        assert_eq!(parse_tmpfs(":size=1m").unwrap_err().problem, "no target");
    }

    proptest! {
        #[test]
        fn no_text_makes_a_reader_panic(text in "[a-z0-9/:=,.\"~-]{0,40}") {
            let _ = parse_mount(&text);
            let _ = parse_volume(&text);
            let _ = parse_tmpfs(&text);
        }
    }
}
