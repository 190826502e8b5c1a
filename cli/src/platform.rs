//! `--platform`: a node only runs and stores images for its own platform.

use clap::Args;

use crate::client::Client;
use crate::errors::{Error, Result};

/// `--platform`, for all image commands that have this flag in Docker.
#[derive(Args, Clone, Debug, Default)]
pub struct PlatformFlag {
    /// Platform of the image; only the node's own platform is allowed
    #[arg(long, value_name = "OS[/ARCH]")]
    pub platform: Option<String>,
}

impl PlatformFlag {
    /// Rejects a platform that is not the node's.
    ///
    /// # Errors
    /// Returns an error that names the node's platform, or the daemon's error.
    pub async fn check(&self, client: &Client) -> Result<()> {
        let Some(wanted) = self.platform.as_deref().filter(|text| !text.is_empty()) else { return Ok(()) };
        let node = client.brief_info().await?;
        let own = usual(&node.architecture);
        match is_platform(wanted, own) {
            true => Ok(()),
            false => Err(Error::Usage(format!(
                "invalid --platform \"{wanted}\": this node only supports images for linux/{own}"
            ))),
        }
    }
}

/// Returns the node's platform, such as `linux/amd64`. The client may have another one.
///
/// # Errors
/// Returns the daemon's error.
pub async fn of_node(client: &Client) -> Result<String> {
    let node = client.brief_info().await?;
    Ok(format!("linux/{}", usual(&node.architecture)))
}

/// Returns whether `OS`, `ARCH`, `OS/ARCH` or `OS/ARCH/VARIANT` is the node's platform.
fn is_platform(wanted: &str, own: &str) -> bool {
    let wanted = wanted.to_ascii_lowercase();
    match wanted.split('/').collect::<Vec<_>>()[..] {
        [one] => one == "linux" || usual(one) == own,
        ["linux", processor] => usual(processor) == own,
        // Accept these variants, because every processor of the architecture supports them.
        ["linux", processor, variant] => {
            usual(processor) == own && matches!((own, variant), ("arm64", "v8") | ("amd64", "v1"))
        }
        _ => false,
    }
}

/// Returns the name that images use for a processor architecture.
fn usual(processor: &str) -> &str {
    match processor {
        "x86_64" | "x86-64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_name_of_the_nodes_own_platform_is_accepted() {
        for own in ["linux/amd64", "linux", "amd64", "x86_64", "Linux/x86-64", "linux/amd64/v1"] {
            assert!(is_platform(own, usual("x86_64")), "{own}");
        }
        for other in ["linux/arm64", "windows", "windows/amd64", "linux/amd64/v3", "linux/arm64/v8", "/"] {
            assert!(!is_platform(other, "amd64"), "{other}");
        }
        assert!(is_platform("linux/arm64/v8", usual("aarch64")));
    }
}
