//! The mounts that deployers may use.

use super::{Reference, Review, has_prefix};
use crate::access::allowance::{Allowed, fixed_templates, without_templates};
use crate::parse::mount::driver_name;
use crate::spec::{ANONYMOUS_LABEL, BindOptions, Mount, MountKind, TmpfsOptions, VolumeOptions};
use crate::validate::{SIZE_OPTION, container_path};

/// Options of a tmpfs that concern only the new file system. Others, such as `bind`, reach the host.
const TMPFS_OPTIONS: [&str; 19] = [
    "atime",
    "diratime",
    "exec",
    "gid",
    "mode",
    "noatime",
    "nodev",
    "nodiratime",
    "noexec",
    "nosuid",
    "nr_blocks",
    "nr_inodes",
    "relatime",
    "ro",
    "rw",
    "size",
    "strictatime",
    "suid",
    "uid",
];

impl Review<'_> {
    pub(super) fn mount(&mut self, mount: &Mount) {
        let Mount { kind, source, target, read_only, bind, volume, tmpfs, image_subpath: _ } = mount;
        // Managers validate only a sample task, and a condition could give real tasks another path.
        for path in [source, target].into_iter().filter(|path| without_templates(path).is_none()) {
            self.refuse(format!("the template in mount {path:?}"), format!("use only {}", fixed_templates()));
        }
        match kind {
            MountKind::Bind => self.bind(source, *read_only, bind),
            MountKind::Volume => self.volume(source, volume),
            // Managers check a mounted image like the service's own image.
            MountKind::Image => {}
            MountKind::Tmpfs => {
                let TmpfsOptions { size: _, mode: _, options } = tmpfs;
                let is_usual = |option: &str| {
                    !option.contains(',') && TMPFS_OPTIONS.contains(&option.split('=').next().unwrap_or_default())
                };
                for option in options.iter().filter(|option| !is_usual(option)) {
                    self.refuse(format!("tmpfs option {option:?}"), "remove the option");
                }
            }
        }
    }

    fn bind(&mut self, source: &str, read_only: bool, options: &BindOptions) {
        let BindOptions { propagation, non_recursive: _, create_source: _, writable_below, project_path: _, volume: _ } =
            options;
        let danger = if crate::spec::DOCKER_SOCKETS.contains(&source) { ", which gives root on the node" } else { "" };
        let field = format!("bind mount {source:?}{danger}");
        let Some(path) = container_path(source).filter(|path| !path.contains("{{")) else {
            return self.refuse(field, "use an absolute path without \"..\" and templates");
        };
        if propagation.ends_with("shared") {
            self.refuse(format!("bind-propagation {propagation:?}"), "use rprivate or rslave");
        }
        if !self.allows(&Allowed::Bind { path: path.clone(), is_read_only: false }) {
            self.need(field, &Allowed::Bind { path, is_read_only: read_only && !writable_below });
        }
    }

    fn volume(&mut self, name: &str, options: &VolumeOptions) {
        // The runtime resolves `subpath` inside the volume, also through links.
        let VolumeOptions { no_copy: _, labels, subpath: _, driver, options } = options;
        self.inner_labels("volume", labels);
        let driver = driver_name(driver);
        let is_plain = driver.is_empty() && options.keys().all(|option| option == SIZE_OPTION);
        if name.is_empty() {
            if !is_plain {
                self.refuse("a driver or options for an anonymous volume".into(), "give the volume a name");
            }
            return;
        }
        if labels.contains_key(ANONYMOUS_LABEL) {
            self.refuse(format!("label {ANONYMOUS_LABEL} on volume {name:?}"), "remove the label");
        }
        let wanted = Allowed::Volume { name: name.into(), driver, options: options.clone() };
        if !is_plain {
            self.need(format!("the driver or options of volume {name:?}"), &wanted);
        } else if !has_prefix(name, self.stack) {
            self.need(format!("volume {name:?}, whose name does not start with {}_", self.stack), &wanted);
        } else if !self.allows(&wanted) {
            self.references.push(Reference::Volume(name.into()));
        }
    }
}
