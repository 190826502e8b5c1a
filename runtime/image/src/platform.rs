//! Selects the image for this host's platform, by the rules of containerd and Docker.

use std::fmt;
use std::sync::LazyLock;

use rswarm_types::sort::SortExt;
use serde::{Deserialize, Serialize};

/// Platform of an image.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Platform {
    #[serde(default)]
    pub os: String,
    #[serde(default)]
    pub architecture: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub variant: Option<String>,
}

impl fmt::Display for Platform {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.os, self.architecture)?;
        match self.variant.as_deref() {
            None | Some("") => Ok(()),
            Some(variant) => write!(f, "/{variant}"),
        }
    }
}

impl Platform {
    /// Parses `OS/ARCHITECTURE[/VARIANT]`.
    fn parse(text: &str) -> Self {
        let mut parts = text.splitn(3, '/').map(str::to_owned);
        Self {
            os: parts.next().unwrap_or_default(),
            architecture: parts.next().unwrap_or_default(),
            variant: parts.next(),
        }
    }

    /// Returns whether the platform is known. Some programs write an empty one.
    pub(crate) fn is_stated(&self) -> bool {
        !self.architecture.is_empty()
    }

    /// Returns whether this is the placeholder platform of build attestations.
    pub(crate) fn is_unknown(&self) -> bool {
        self.os == "unknown" || self.architecture == "unknown"
    }

    /// Returns the normalized platform in Go's spelling. The variant is empty if it is the usual one.
    fn normal(&self) -> (String, String, String) {
        let architecture = normal_arch(&self.architecture);
        let variant = self.variant.as_deref().unwrap_or_default().to_ascii_lowercase();
        let variant = match (architecture.as_str(), variant.trim_start_matches('v')) {
            ("amd64", "1") | ("arm64", "8" | "8.0") => "",
            ("arm", "") if self.architecture.eq_ignore_ascii_case("armel") => "6",
            ("arm", "") => "7",
            (_, variant) => variant,
        };
        (normal_os(&self.os), architecture, variant.to_owned())
    }
}

/// The platforms that a machine can run, best first.
pub(crate) struct Machine {
    os: String,
    runs: Vec<(&'static str, String)>,
}

/// Platforms of this host.
pub(crate) static HOST: LazyLock<Machine> = LazyLock::new(|| {
    let level = match std::env::consts::ARCH {
        "x86_64" => x86_64_level(),
        "arm" => arm_version(),
        _ => 0,
    };
    Machine::new(std::env::consts::OS, std::env::consts::ARCH, level)
});

impl Machine {
    /// `level` is the level of x86-64 (1 to 4) or the version of a 32-bit ARM processor (5 to 8).
    fn new(os: &str, architecture: &str, level: u8) -> Self {
        let arm = |newest: u8| (5..=newest).rev().map(|version| ("arm", version.to_string()));
        let usual = |architecture| (architecture, String::new());
        let runs = match normal_arch(architecture).as_str() {
            "amd64" => {
                let levels = (2..=level).rev().map(|level| ("amd64", level.to_string()));
                levels.chain([usual("amd64"), usual("386")]).collect()
            }
            "arm64" => [usual("arm64")].into_iter().chain(arm(8)).collect(),
            "arm" => arm(level).collect(),
            "386" => vec![usual("386")],
            "ppc64le" => vec![usual("ppc64le")],
            "riscv64" => vec![usual("riscv64")],
            "s390x" => vec![usual("s390x")],
            _ => Vec::new(),
        };
        Self { os: normal_os(os), runs }
    }

    /// Returns a machine of the platform `OS/ARCHITECTURE[/VARIANT]`.
    pub(crate) fn of(platform: &str) -> Self {
        let (os, architecture, variant) = Platform::parse(platform).normal();
        Self::new(&os, &architecture, variant.parse().unwrap_or(1))
    }

    /// Returns how well an image fits this machine: 0 is best, and `None` means that it cannot run.
    pub(crate) fn rank(&self, platform: &Platform) -> Option<usize> {
        let (os, architecture, variant) = platform.normal();
        // Some programs omit the operating system.
        if os != self.os && !os.is_empty() {
            return None;
        }
        self.runs.iter().position(|(known, level)| *known == architecture && *level == variant)
    }
}

impl fmt::Display for Machine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let architecture = self.runs.iter().find(|(_, level)| level.is_empty()).or(self.runs.first());
        write!(f, "{}/{}", self.os, architecture.map_or(std::env::consts::ARCH, |(architecture, _)| architecture))
    }
}

/// Returns the processor architecture of this program in Go's spelling.
pub(crate) fn architecture() -> String {
    normal_arch(if cfg!(target_arch = "powerpc64") { "ppc64le" } else { std::env::consts::ARCH })
}

/// Returns the platform of this host, e.g. `linux/amd64`.
#[must_use]
pub fn host_platform() -> String {
    HOST.to_string()
}

/// Returns whether this host can run the programs of a platform without an emulator.
#[must_use]
pub fn can_run(platform: &str) -> bool {
    HOST.rank(&Platform::parse(platform)).is_some()
}

/// Returns whether two platforms have the same operating system and architecture. Variants are ignored.
#[must_use]
pub fn is_same_platform(one: &str, other: &str) -> bool {
    let [one, other] = [one, other].map(|text| Platform::parse(text).normal());
    (one.0, one.1) == (other.0, other.1)
}

/// Returns the x86-64 level of this processor, as defined by the ABI.
#[cfg(target_arch = "x86_64")]
fn x86_64_level() -> u8 {
    use std::arch::is_x86_feature_detected as has;
    let levels = [
        has!("cmpxchg16b") && has!("popcnt") && has!("sse3") && has!("sse4.1") && has!("sse4.2") && has!("ssse3"),
        has!("avx")
            && has!("avx2")
            && has!("bmi1")
            && has!("bmi2")
            && has!("f16c")
            && has!("fma")
            && has!("lzcnt")
            && has!("movbe")
            && has!("xsave"),
        has!("avx512f") && has!("avx512bw") && has!("avx512cd") && has!("avx512dq") && has!("avx512vl"),
    ];
    levels.into_iter().take_while(|has| *has).fold(1, |level, _| level + 1)
}

#[cfg(not(target_arch = "x86_64"))]
fn x86_64_level() -> u8 {
    1
}

/// Returns the version of a 32-bit ARM processor, which the kernel reports in names such as `armv6l`.
fn arm_version() -> u8 {
    let machine = rustix::system::uname();
    let digit = machine.machine().to_bytes().strip_prefix(b"armv").and_then(|rest| rest.first());
    digit.map_or(7, |digit| digit.saturating_sub(b'0')).clamp(5, 8)
}

/// Returns the name of an operating system in Go's spelling.
pub(crate) fn normal_os(os: &str) -> String {
    match os.to_ascii_lowercase().as_str() {
        "macos" => "darwin".to_owned(),
        other => other.to_owned(),
    }
}

/// Returns the name of an architecture in Go's spelling.
pub(crate) fn normal_arch(arch: &str) -> String {
    match arch.to_ascii_lowercase().as_str() {
        "x86_64" | "x86-64" | "x64" => "amd64".to_owned(),
        "aarch64" => "arm64".to_owned(),
        "i386" | "i486" | "i586" | "i686" | "x86" => "386".to_owned(),
        "armhf" | "armel" | "armv7l" | "armv6l" => "arm".to_owned(),
        "powerpc64le" => "ppc64le".to_owned(),
        other => other.to_owned(),
    }
}

/// Returns the operating systems and architectures that can run one of these images, in Go's spelling. 64-bit machines
/// can also run 32-bit programs.
pub(crate) fn places(images: &[Platform]) -> Vec<(String, String)> {
    let mut places: Vec<_> = images
        .iter()
        .filter(|platform| !platform.is_unknown())
        .map(|platform| (normal_os(&platform.os), normal_arch(&platform.architecture)))
        .collect();
    for (narrow, wide) in [("386", "amd64"), ("arm", "arm64")] {
        let more: Vec<_> =
            places.iter().filter(|(_, arch)| arch == narrow).map(|(os, _)| (os.clone(), wide.to_owned())).collect();
        places.extend(more);
    }
    places.order();
    places.dedup();
    places
}

#[cfg(test)]
mod tests {
    use super::*;

    fn platform(text: &str) -> Platform {
        let mut parts = text.split('/').map(str::to_owned);
        let (os, architecture) = (parts.next().unwrap_or_default(), parts.next().unwrap_or_default());
        Platform { os, architecture, variant: parts.next() }
    }

    /// Returns the platforms that a machine selects from an offer, best first.
    fn order(machine: &Machine, offer: &[&str]) -> Vec<String> {
        let mut taken: Vec<_> =
            offer.iter().filter_map(|text| Some((machine.rank(&platform(text))?, (*text).to_owned()))).collect();
        taken.sort_by_key(|(rank, _)| *rank);
        taken.into_iter().map(|(_, text)| text).collect()
    }

    #[test]
    fn the_best_supported_variant_is_chosen_and_32_bit_comes_last() {
        let offer = ["linux/386", "linux/amd64", "linux/amd64/v2", "linux/amd64/v3", "linux/amd64/v4", "windows/amd64"];
        let x86_64 = |level| Machine::new("linux", "x86_64", level);
        assert_eq!(order(&x86_64(1), &offer), ["linux/amd64", "linux/386"]);
        assert_eq!(order(&x86_64(3), &offer), ["linux/amd64/v3", "linux/amd64/v2", "linux/amd64", "linux/386"]);
        assert_eq!(order(&x86_64(4), &offer)[0], "linux/amd64/v4");
        let offer = ["linux/arm/v5", "linux/arm/v7", "linux/arm64/v8", "linux/arm/v6", "linux/arm64/v9"];
        let arm64 = Machine::new("linux", "aarch64", 0);
        assert_eq!(order(&arm64, &offer), ["linux/arm64/v8", "linux/arm/v7", "linux/arm/v6", "linux/arm/v5"]);
        assert_eq!(order(&Machine::new("linux", "arm", 6), &offer), ["linux/arm/v6", "linux/arm/v5"]);
    }

    #[test]
    fn platforms_are_known_by_all_their_names() {
        let machine = Machine::new("linux", "x86_64", 1);
        for text in ["linux/x86_64", "Linux/AMD64", "linux/amd64/v1", "linux/amd64/", "/amd64"] {
            assert_eq!(machine.rank(&platform(text)), Some(0), "{text}");
        }
        let machine = Machine::new("linux", "aarch64", 0);
        for text in ["linux/aarch64", "linux/arm64", "linux/arm64/v8", "linux/arm64/8"] {
            assert_eq!(machine.rank(&platform(text)), Some(0), "{text}");
        }
        assert_eq!(machine.rank(&platform("linux/arm")), machine.rank(&platform("linux/arm/v7")));
        assert_eq!(machine.rank(&platform("unknown/unknown")), None);
        assert_eq!(machine.to_string(), "linux/arm64");
    }

    #[test]
    fn images_for_32_bit_can_run_on_64_bit_machines() {
        let place = |arch: &str| ("linux".to_owned(), arch.to_owned());
        let found = places(&[platform("linux/i386"), platform("linux/arm/v6"), platform("unknown/unknown")]);
        assert_eq!(found, ["386", "amd64", "arm", "arm64"].map(place));
    }
}
