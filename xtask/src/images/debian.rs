//! Builds Debian's base image for `examples/production`. The lab has no mirror, so the image has a small one inside.

use super::dir;
use crate::{Result, sh, unpacked};

/// The release that the Dockerfiles name.
const RELEASE: &str = "trixie";
const DOCKERFILES: [&str; 2] = ["examples/production/app/Dockerfile", "examples/production/database/Dockerfile"];

/// Turns the packages in `$PACKAGES` into the only source of the system in `$1`.
const MIRROR: &str = r#"mkdir -p "$1/var/mirror/partial"
    apt-get install -qq --download-only --no-install-recommends -o Dir::Cache::archives="$1/var/mirror" $PACKAGES
    (cd "$1/var/mirror" && apt-ftparchive packages . > Packages)
    rm -f "$1"/etc/apt/sources.list.d/*
    echo 'deb [trusted=yes] file:/var/mirror ./' > "$1/etc/apt/sources.list""#;

/// Writes the image's files to `debian.tar`, for `rswarm image import`.
pub fn build() -> Result<()> {
    let mut packages = Vec::new();
    for file in DOCKERFILES {
        packages.extend(installed_by(&std::fs::read_to_string(sh::root().join(file))?).map(str::to_owned));
    }
    let (packages, archive, key) = (packages.join(" "), dir().join("debian.tar"), dir().join("debian.key"));
    if archive.exists() && std::fs::read_to_string(&key).is_ok_and(|built| built == format!("{RELEASE} {packages}")) {
        return Ok(());
    }
    eprintln!("building image debian from Debian packages");
    std::fs::create_dir_all(dir())?;
    let mut command = sh::command("mmdebstrap", &["--quiet", "--mode=unshare", "--variant=apt", RELEASE]);
    command.arg(format!("--customize-hook=export APT_CONFIG=$MMDEBSTRAP_APT_CONFIG; set -e; {MIRROR}"));
    sh::run(command.arg(&archive).args(unpacked::sources(RELEASE)?.lines()).env("PACKAGES", &packages))?;
    Ok(std::fs::write(key, format!("{RELEASE} {packages}"))?)
}

fn installed_by(dockerfile: &str) -> impl Iterator<Item = &str> {
    let lists = dockerfile.lines().filter_map(|line| Some(line.split_once("--no-install-recommends")?.1));
    lists.flat_map(str::split_whitespace).filter(|word| *word != "\\")
}
