//! Mounts volumes of the local driver that have options, with the same arguments of mount(2) as Docker.

use crate::host_path::Pinned;
use std::collections::BTreeMap;
use std::ffi::CString;
use std::fs;
use std::io::{self, Read as _};
use std::net::{IpAddr, ToSocketAddrs as _};
use std::path::{Path, PathBuf};

use rswarm_types::sort::SortExt;
use rustix::io::Errno;
use rustix::mount::{
    FsOpenFlags, MountFlags, MountPropagationFlags, UnmountFlags, fsconfig_set_flag, fsconfig_set_string, fsopen,
    mount, mount_change, mount_remount, unmount,
};

/// The reason why a volume of the local driver cannot be mounted. It never contains the value of an option, which may
/// be a password.
#[derive(Debug, thiserror::Error)]
pub enum MountError {
    #[error("cannot resolve the host name \"{name}\" in its options")]
    Name { name: String, source: io::Error },
    #[error("this node's kernel does not support the file system \"{0}\"; to load its module: modprobe {0}")]
    NoFileSystem(String),
    #[error("the kernel refuses option \"{option}\" of \"o\"{}{why}", if why.is_empty() { "" } else { ": " })]
    Option { option: String, why: String },
    #[error("{kind} mount of \"{device}\"")]
    Kernel { kind: String, device: String, source: io::Error },
    #[error("cannot read the mounts of this node")]
    Table(#[source] io::Error),
}

/// Arguments of mount(2).
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct MountCall {
    pub device: String,
    pub kind: String,
    pub flags: MountFlags,
    pub propagation: MountPropagationFlags,
    /// Comma-separated options for the file system.
    pub options: String,
}

/// A word in the option `o` that sets a mount flag, and is not passed to the file system.
enum Word {
    Set(MountFlags),
    Clear(MountFlags),
    Spread(MountPropagationFlags),
}

fn word(text: &str) -> Option<Word> {
    use Word::{Clear, Set, Spread};
    let recursive = MountPropagationFlags::REC;
    Some(match text {
        "defaults" => Set(MountFlags::empty()),
        "ro" => Set(MountFlags::RDONLY),
        "rw" => Clear(MountFlags::RDONLY),
        "nosuid" => Set(MountFlags::NOSUID),
        "suid" => Clear(MountFlags::NOSUID),
        "nodev" => Set(MountFlags::NODEV),
        "dev" => Clear(MountFlags::NODEV),
        "noexec" => Set(MountFlags::NOEXEC),
        "exec" => Clear(MountFlags::NOEXEC),
        "sync" => Set(MountFlags::SYNCHRONOUS),
        "async" => Clear(MountFlags::SYNCHRONOUS),
        "dirsync" => Set(MountFlags::DIRSYNC),
        "noatime" => Set(MountFlags::NOATIME),
        "atime" => Clear(MountFlags::NOATIME),
        "nodiratime" => Set(MountFlags::NODIRATIME),
        "diratime" => Clear(MountFlags::NODIRATIME),
        "relatime" => Set(MountFlags::RELATIME),
        "norelatime" => Clear(MountFlags::RELATIME),
        "strictatime" => Set(MountFlags::STRICTATIME),
        "nostrictatime" => Clear(MountFlags::STRICTATIME),
        "bind" => Set(MountFlags::BIND),
        "rbind" => Set(MountFlags::BIND | MountFlags::REC),
        "private" => Spread(MountPropagationFlags::PRIVATE),
        "rprivate" => Spread(MountPropagationFlags::PRIVATE | recursive),
        "slave" => Spread(MountPropagationFlags::DOWNSTREAM),
        "rslave" => Spread(MountPropagationFlags::DOWNSTREAM | recursive),
        "shared" => Spread(MountPropagationFlags::SHARED),
        "rshared" => Spread(MountPropagationFlags::SHARED | recursive),
        "unbindable" => Spread(MountPropagationFlags::UNBINDABLE),
        "runbindable" => Spread(MountPropagationFlags::UNBINDABLE | recursive),
        _ => return None,
    })
}

/// Resolves a name on this node. Prefers IPv4, as Docker does.
pub(super) fn resolve(name: &str) -> io::Result<IpAddr> {
    let mut found: Vec<IpAddr> = (name, 0).to_socket_addrs()?.map(|address| address.ip()).collect();
    found.order_by_key(IpAddr::is_ipv6);
    found.into_iter().next().ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, "it has no address"))
}

/// Returns how to mount a volume, or `None` if it is a plain folder. Host names are replaced with addresses, because
/// the kernel cannot resolve names.
pub(super) fn mount_call(
    options: &BTreeMap<String, String>,
    resolve: impl Fn(&str) -> io::Result<IpAddr>,
) -> Result<Option<MountCall>, MountError> {
    let option = |name: &str| options.get(name).cloned().unwrap_or_default();
    let (mut device, kind) = (option("device"), option("type"));
    if device.is_empty() {
        return Ok(None);
    }
    let address = |name: &str| -> Result<String, MountError> {
        if name.parse::<IpAddr>().is_ok() {
            return Ok(name.to_owned());
        }
        resolve(name)
            .map(|address| address.to_string())
            .map_err(|source| MountError::Name { name: name.to_owned(), source })
    };
    let is_nfs = matches!(kind.as_str(), "nfs" | "nfs4");
    let is_cifs = matches!(kind.as_str(), "cifs" | "smb3");
    let (mut flags, mut propagation, mut rest) = (MountFlags::empty(), MountPropagationFlags::empty(), Vec::new());
    let mut has_address = false;
    for text in option("o").split(',').filter(|text| !text.is_empty()) {
        match (word(text), text.strip_prefix("addr=")) {
            (Some(Word::Set(more)), _) => flags |= more,
            (Some(Word::Clear(less)), _) => flags &= !less,
            (Some(Word::Spread(how)), _) => propagation |= how,
            (None, Some(name)) if is_nfs || is_cifs => {
                has_address = true;
                rest.push(format!("addr={}", address(name)?));
            }
            (None, _) => rest.push(text.to_owned()),
        }
    }
    if !has_address && is_nfs {
        // The kernel needs the server's address among the options, even if the device starts with its name.
        let server = device.split_once(":/").map(|(server, _)| server.trim_matches(['[', ']']).to_owned());
        if let Some(server) = server.filter(|server| !server.is_empty()) {
            rest.push(format!("addr={}", address(&server)?));
        }
    }
    if !has_address && is_cifs {
        // The device has the form `//SERVER/SHARE`.
        let parts = device.strip_prefix("//").and_then(|rest| rest.split_once('/'));
        if let Some((server, share)) = parts.filter(|(server, _)| !server.is_empty()) {
            device = format!("//{}/{share}", address(server)?);
        }
    }
    Ok(Some(MountCall { device, kind, flags, propagation, options: rest.join(",") }))
}

impl MountCall {
    /// Mounts the volume over a folder. Blocks while a file server does not respond.
    pub fn mount_at(&self, place: &Path, runtime: &crate::Runtime) -> Result<(), MountError> {
        let pinned = match self.flags.contains(MountFlags::BIND) {
            true => runtime.deployer_folders().and_then(|folders| folders.pin(Path::new(&self.device), false)),
            false => Ok(None),
        };
        let pinned = pinned.map_err(|error| self.failed(error))?;
        let device = pinned.as_ref().map_or_else(|| PathBuf::from(&self.device), Pinned::path);
        let data = CString::new(self.options.as_str()).unwrap_or_default();
        let kernel = |error: Errno| self.explain(error);
        mount(device, place, self.kind.as_str(), self.flags, data.as_c_str()).map_err(kernel)?;
        let done = (|| {
            if !self.propagation.is_empty() {
                mount_change(place, self.propagation)?;
            }
            // Bind mounts accept other flags only after they have been mounted.
            if self.flags.contains(MountFlags::BIND | MountFlags::RDONLY) {
                mount_remount(place, self.flags, "")?;
            }
            Ok(())
        })();
        done.map_err(|error| {
            let _ = unmount(place, UnmountFlags::DETACH);
            kernel(error)
        })
    }

    fn explain(&self, error: Errno) -> MountError {
        match error {
            Errno::NODEV => MountError::NoFileSystem(self.kind.clone()),
            Errno::INVAL => match self.refused() {
                Some((option, why)) => MountError::Option { option, why },
                None => self.failed(error),
            },
            _ => self.failed(error),
        }
    }

    fn failed(&self, error: impl Into<io::Error>) -> MountError {
        MountError::Kernel { kind: self.kind.clone(), device: self.device.clone(), source: error.into() }
    }

    /// Returns the first option that the file system rejects, with the kernel's message.
    fn refused(&self) -> Option<(String, String)> {
        let context = fsopen(self.kind.as_str(), FsOpenFlags::FSOPEN_CLOEXEC).ok()?;
        for text in self.options.split(',').filter(|text| !text.is_empty()) {
            let (name, set) = match text.split_once('=') {
                Some((name, value)) => (name, fsconfig_set_string(&context, name, value)),
                None => (text, fsconfig_set_flag(&context, text)),
            };
            if set.is_err() {
                let mut said = [0; 1_024];
                let length = fs::File::from(context).read(&mut said).unwrap_or(0);
                let said = String::from_utf8_lossy(&said[..length]).trim().to_owned();
                // The kernel prefixes errors with `e `.
                let why = said.strip_prefix("e ").unwrap_or(&said);
                let is_told = text.split_once('=').is_some_and(|(_, value)| !value.is_empty() && why.contains(value));
                return Some((name.to_owned(), if is_told { String::new() } else { why.to_owned() }));
            }
        }
        None
    }
}

/// Returns the mount points at or below a folder, outer ones first.
///
/// This does not access the mounted file systems, because an unreachable file server would block it.
pub(super) fn mounts_below(folder: &Path) -> Result<Vec<PathBuf>, MountError> {
    let points = crate::proc::mount_points().map_err(MountError::Table)?;
    Ok(points.into_iter().filter(|point| point.starts_with(folder)).collect())
}

/// Unmounts everything that is mounted on a volume's folder. Containers that still use the mounts keep them.
pub(super) fn unmount_all(place: &Path) -> Result<(), MountError> {
    for point in mounts_below(place)?.iter().rev().filter(|point| *point == place) {
        unmount(point, UnmountFlags::DETACH).map_err(|error| MountError::Kernel {
            kind: "removal of the".into(),
            device: point.display().to_string(),
            source: error.into(),
        })?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call(options: &[(&str, &str)]) -> Result<Option<MountCall>, MountError> {
        let options = options.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        mount_call(&options, |name| match name {
            "nas" => Ok("192.0.2.7".parse().unwrap()),
            "nas6" => Ok("2001:db8::7".parse().unwrap()),
            _ => Err(io::ErrorKind::NotFound.into()),
        })
    }

    fn arguments(options: &[(&str, &str)]) -> (String, String, MountFlags, String) {
        let call = call(options).unwrap().unwrap();
        assert!(call.propagation.is_empty());
        (call.device, call.kind, call.flags, call.options)
    }

    #[test]
    fn a_file_server_name_is_resolved_and_flags_are_removed_from_the_options() {
        let none = MountFlags::empty();
        for (options, device, kind, flags, rest) in [
            (
                [("type", "nfs"), ("o", "addr=nas,rw,nfsvers=4,soft"), ("device", ":/srv/db")],
                ":/srv/db",
                "nfs",
                none,
                "addr=192.0.2.7,nfsvers=4,soft",
            ),
            (
                [("type", "nfs4"), ("o", "ro,noatime,nolock,addr=198.51.100.1"), ("device", ":/")],
                ":/",
                "nfs4",
                MountFlags::RDONLY | MountFlags::NOATIME,
                "nolock,addr=198.51.100.1",
            ),
            (
                [("type", "nfs"), ("o", "vers=3"), ("device", "nas6:/srv")],
                "nas6:/srv",
                "nfs",
                none,
                "vers=3,addr=2001:db8::7",
            ),
            (
                [("type", "cifs"), ("o", "username=u,password=p,uid=1000"), ("device", "//nas/share/folder")],
                "//192.0.2.7/share/folder",
                "cifs",
                none,
                "username=u,password=p,uid=1000",
            ),
            (
                [("type", "cifs"), ("o", "addr=nas,username=u"), ("device", "//nas/share")],
                "//nas/share",
                "cifs",
                none,
                "addr=192.0.2.7,username=u",
            ),
            (
                [("type", "tmpfs"), ("o", "size=100m,uid=1000,noexec,nosuid,suid"), ("device", "tmpfs")],
                "tmpfs",
                "tmpfs",
                MountFlags::NOEXEC,
                "size=100m,uid=1000",
            ),
            (
                [("type", "none"), ("o", "bind,ro"), ("device", "/srv/data")],
                "/srv/data",
                "none",
                MountFlags::BIND | MountFlags::RDONLY,
                "",
            ),
        ] {
            assert_eq!(arguments(&options), (device.into(), kind.into(), flags, rest.into()), "{options:?}");
        }
        assert_eq!(call(&[]).unwrap(), None);
        let error = call(&[("type", "nfs"), ("o", "addr=gone"), ("device", ":/")]).unwrap_err();
        assert_eq!(error.to_string(), "cannot resolve the host name \"gone\" in its options");
    }

    #[test]
    fn paths_in_the_mount_table_are_unescaped() {
        assert_eq!(crate::proc::unescape(br"/a\040b\134c/\04"), Path::new(r"/a b\c/\04"));
        assert!(mounts_below(Path::new("/proc")).unwrap().contains(&PathBuf::from("/proc")));
    }
}
