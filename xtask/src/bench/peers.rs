//! Unpacks the newest builds of the compared programs that Debian 13 and conda-forge have.

use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};

use crate::{Result, docker, install, sh, unpacked};

/// Debian's packages with their programs.
const OF_DEBIAN: [(&str, &str); 4] = [
    ("dnsmasq-base", "sbin/dnsmasq"),
    ("etcd-server", "bin/etcd"),
    ("haproxy", "sbin/haproxy"),
    ("nginx", "sbin/nginx"),
];
const OF_CONDA: [&str; 6] = ["crun", "nginx", "nomad", "rsync", "runc", "traefik"];

/// Returns the folder that comes first in the benchmark's `PATH`.
pub fn folder() -> PathBuf {
    sh::target_dir().join("unpacked/peers")
}

/// Fills [`folder`], and returns the programs' versions.
pub fn unpack() -> Result<Vec<String>> {
    install::ensure(&[install::PEERS])?;
    docker::unpack_newest_docker()?;
    if folder().exists() {
        std::fs::remove_dir_all(folder())?;
    }
    std::fs::create_dir_all(folder())?;
    let conda = sh::target_dir().join("unpacked/peers-conda");
    if sh::has("micromamba") && !conda.join("bin/nomad").exists() {
        let create = ["create", "--quiet", "--yes", "--channel", "conda-forge", "--prefix"];
        sh::run(sh::command("micromamba", &create).arg(&conda).args(OF_CONDA))?;
    }
    for name in OF_CONDA {
        if let Some(program) = ["sbin", "bin"].map(|bin| conda.join(bin).join(name)).iter().find(|path| path.exists()) {
            symlink(program, folder().join(name))?;
        }
    }
    let root = unpacked::system_of("trixie", "peers-debian", &OF_DEBIAN.map(|(package, _)| package))?.join("usr");
    let libraries = format!("{}/lib/{}-linux-gnu", root.display(), std::env::consts::ARCH);
    for program in OF_DEBIAN.map(|(_, program)| root.join(program)) {
        let script = folder().join(program.file_name().unwrap_or_default());
        if !script.exists() {
            // Debian 13's programs need a newer C library than the machine has.
            let line = format!("'{libraries}'/ld-linux* --library-path '{libraries}' '{}'", program.display());
            write_script(&script, &line)?;
        }
    }
    // keepalived reads its own file through /proc, so another loader cannot start it.
    let root = unpacked::with_libraries("keepalived", &["keepalived"])?;
    let libraries = unpacked::library_path(&root, &[]);
    let line = format!("env LD_LIBRARY_PATH='{libraries}' '{}/usr/sbin/keepalived'", root.display());
    write_script(&folder().join("keepalived"), &line)?;
    let script = "PATH=$0:$PATH; for line in 'crun -V' 'dnsmasq -v' 'etcd --version' 'haproxy -v' 'keepalived -v' \
                  'nginx -v' 'nomad -v' 'rsync -V' 'runc -v' 'traefik version'; do echo $line: $($line 2>&1 | head -1); done";
    Ok(sh::output(sh::command("sh", &["-c", script]).arg(folder()))?.lines().map(str::to_owned).collect())
}

/// Writes a script that runs a command line with the script's own arguments.
fn write_script(path: &Path, line: &str) -> Result<()> {
    std::fs::write(path, format!("#!/bin/sh\nexec {line} \"$@\"\n"))?;
    Ok(std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o755))?)
}
