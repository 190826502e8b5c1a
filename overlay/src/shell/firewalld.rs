//! Lets containers pass firewalld if it owns its table, so that the kernel refuses our rules there.

use std::collections::BTreeSet;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use rswarm_types::examination::{KernelDifference, KernelKind};
use rswarm_types::message::OWNS_TABLE;

use super::Shell;
use crate::model::{ForeignChain, NamespaceKey};

/// The command for connections from containers. firewalld lets those to published ports pass anyway.
const TRUST: [&str; 3] = ["firewall-cmd", "--zone=trusted", "--add-interface=rswarm_gw+"];
/// Time limit for the command, in seconds. Changes of the networks wait meanwhile.
const TIMEOUT_S: &str = "10";
/// Delay before the command is repeated if it has not helped.
const RETRY: Duration = Duration::from_secs(30);

/// Chains that drop the packets of containers, and that only their owner can change.
#[derive(Default)]
pub(super) struct Locked {
    pub chains: BTreeSet<ForeignChain>,
    /// The time and the error output of the last attempt.
    attempt: Option<(Instant, String)>,
}

impl Locked {
    /// Describes the chains for `doctor`.
    pub fn differences(&self) -> impl Iterator<Item = KernelDifference> {
        self.chains.iter().map(|locked| {
            let remedy = match &self.attempt {
                Some((_, said)) if is_of_firewalld(locked) => format!("`{}` has not helped ({said})", TRUST.join(" ")),
                _ => "it must accept packets from and to the interfaces rswarm_*".to_owned(),
            };
            KernelDifference {
                kind: KernelKind::Ruleset,
                what: format!("chain {} of table {} drops the packets of containers", locked.chain, locked.table.name),
                repaired_ms: None,
                refused: format!("another program {OWNS_TABLE}, and {remedy}"),
            }
        })
    }
}

impl Shell {
    /// Adds our interfaces to a zone, unless they have one. The change lasts until firewalld restarts.
    pub(super) fn ask_firewalld(&mut self) {
        if !self.locked.chains.iter().any(is_of_firewalld) {
            self.locked.attempt = None;
            return;
        }
        if self.locked.attempt.as_ref().is_some_and(|(at, _)| at.elapsed() < RETRY) {
            return;
        }
        let run = || Command::new("timeout").args(["-s", "KILL", TIMEOUT_S]).args(TRUST).stdin(Stdio::null()).output();
        let said = match self.kernel.enter(NamespaceKey::Host, run) {
            Ok(output) => format!("{} {}", output.status, String::from_utf8_lossy(&output.stderr)).trim().to_owned(),
            Err(error) => error.to_string(),
        };
        tracing::info!(result = said, "asked firewalld to let containers pass");
        self.locked.attempt = Some((Instant::now(), said));
    }
}

fn is_of_firewalld(chain: &ForeignChain) -> bool {
    &*chain.table.name == "firewalld"
}
