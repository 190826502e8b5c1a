//! Provides the programs that tests use. Those that would change a machine's network or logins are only unpacked.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::Command;

use super::needs::{self, Need};
use super::nextest::Test;
use crate::npm::Node;
use crate::prove::release;
use crate::rights::Rights;
use crate::{Result, backup, browser, client, docker, host, images, install, sh, unpacked};

/// The firewalls, and the essential packages that they use without naming them.
const FIREWALLS: &[&str] =
    &["firewalld", "ufw", "nftables", "base-files", "coreutils", "dash", "grep", "netbase", "sed"];

/// The tools and programs that this run has already installed or built.
#[derive(Default)]
pub struct Tools {
    provided: BTreeSet<Need>,
    node: Option<Node>,
    older_program: Option<PathBuf>,
}

impl Tools {
    /// Returns what these tests need, and is not provided yet.
    pub fn missing(&self, tests: &[&Test]) -> BTreeSet<Need> {
        tests.iter().flat_map(|test| needs::of(test)).filter(|need| !self.provided.contains(need)).collect()
    }

    pub fn provide(&mut self, needs: impl IntoIterator<Item = Need>) -> Result<()> {
        let build = |targets: &[&str]| sh::run(sh::command("cargo", &["build", "--workspace"]).args(targets));
        for need in needs {
            match need {
                Need::Commands => install::ensure(&[install::TESTS])?,
                Need::Lab => {
                    install::ensure(&[install::MAIN_TESTS])?;
                    images::build_busybox()?;
                }
                Need::HostTools => for_hosts()?,
                Need::ClusterTools => {
                    images::build()?;
                    docker::unpack_clients()?;
                    backup::unpack_s3()?;
                }
                Need::NewestDocker => docker::unpack_newest_docker()?,
                Need::Node => self.node = Some(Node::prepare()?),
                Need::Browser => browser::prepare()?,
                Need::Postgres => {
                    install::ensure(&[install::DATABASE])?;
                    images::build_postgres()?;
                }
                Need::Sops => crate::sops::unpack()?,
                Need::Debian => {
                    install::ensure(&[install::EXAMPLE])?;
                    images::debian::build()?;
                }
                Need::Program => build(&["--bin=rswarm"])?,
                Need::Client => client::build()?,
                Need::OlderProgram => self.older_program = Some(release::older()?),
                Need::Helpers => build(&["--bin=hollow", "--bin=backend", "--bin=copier"])?,
                Need::Examples => build(&["--example=converge", "--example=netd"])?,
            }
            self.provided.insert(need);
        }
        Ok(())
    }

    /// Lets a command find the tools that are not installed.
    pub fn add_to(&self, command: &mut Command) {
        if let Some(node) = &self.node {
            node.add_to(command);
        }
        command.envs(self.older_program.iter().map(|program| (release::OLDER_VARIABLE, program)));
    }
}

/// `cargo xtask tools`: provides the tools for all tests of CI that this process has the rights for.
pub fn provide_all() -> Result<()> {
    let needs: &[Need] = match Rights::of_this_process().0 {
        Rights::User | Rights::Root => &[Need::Commands],
        Rights::Namespaces => &[Need::Commands, Need::HostTools],
        Rights::Hosts => &[Need::Commands, Need::HostTools, Need::ClusterTools, Need::Node, Need::Browser],
    };
    Tools::default().provide(needs.iter().copied())
}

/// Returns why this machine cannot get a tool, and what to do about it.
pub fn obstacle(need: Need) -> Option<String> {
    match need {
        Need::Commands => {
            let (missing, can_install) =
                (install::missing(&[install::TESTS]), sh::is_root() && host::obstacle().is_none());
            let advice = || {
                format!("tools are missing.\nOn Debian, root installs them with: apt-get install {}", missing.join(" "))
            };
            (!missing.is_empty() && !can_install).then(advice)
        }
        Need::Lab
        | Need::HostTools
        | Need::ClusterTools
        | Need::NewestDocker
        | Need::Node
        | Need::Browser
        | Need::Debian
        | Need::Postgres => host::obstacle().map(|why| format!("each of them {why}")),
        Need::Sops => crate::sops::obstacle(),
        Need::Program | Need::Client | Need::OlderProgram | Need::Helpers | Need::Examples => None,
    }
}

/// Provides the programs for tests with network namespaces.
pub fn for_hosts() -> Result<()> {
    install::ensure(&[install::DEMO, install::HOST_TESTS])?;
    docker::unpack()?;
    unpacked::folder("busybox", &["busybox-static"])?;
    unpacked::folder("sshd", &["openssh-server"])?;
    unpacked::folder_of("bullseye", "old-nft", &["nftables", "libnftables1", "libnftnl11"])?;
    for release in ["bookworm", "trixie"] {
        unpacked::system_of(release, &format!("firewalls-{release}"), FIREWALLS)?;
    }
    Ok(())
}
