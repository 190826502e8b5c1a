//! Commands that run in a service's container after its start and before its stop.

use std::fmt;
use std::time::Duration;

use super::ContainerSpec;
use crate::limits::STOP_GRACE_MS;

/// Maximum time for one hook.
pub const HOOK_TIMEOUT: Duration = Duration::from_secs(10 * 60);

/// The moment at which a hook runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum HookPoint {
    #[default]
    PostStart,
    PreStop,
}

/// An item of Compose's `post_start` or `pre_stop`. Empty values mean that the container's setting applies.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct LifecycleHook {
    pub point: HookPoint,
    pub command: Vec<String>,
    /// Further variables, as `KEY=VALUE`.
    pub env: Vec<String>,
    pub user: String,
    pub dir: String,
    /// The command has all capabilities.
    pub is_privileged: bool,
}

impl ContainerSpec {
    pub fn hooks_at(&self, point: HookPoint) -> impl Iterator<Item = &LifecycleHook> {
        self.hooks.iter().filter(move |hook| hook.point == point)
    }

    /// Returns the longest time that the hooks can delay the stop signal.
    #[must_use]
    pub fn pre_stop_time(&self) -> Duration {
        self.hooks_at(HookPoint::PreStop).map(|_| HOOK_TIMEOUT).sum()
    }

    /// Returns the longest time between the order to stop and SIGKILL.
    #[must_use]
    pub fn stop_time(&self) -> Duration {
        self.stop_grace.unwrap_or(Duration::from_millis(STOP_GRACE_MS)).saturating_add(self.pre_stop_time())
    }
}

impl fmt::Display for HookPoint {
    /// Writes the key of compose files.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::PostStart => "post_start",
            Self::PreStop => "pre_stop",
        })
    }
}

impl fmt::Display for LifecycleHook {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { point, command, env, user, dir, is_privileged } = self;
        write!(f, "{point}:")?;
        env.iter().chain(command).try_for_each(|word| write!(f, " {}", crate::shell::word(word)))?;
        for (start, value) in [("as", user), ("in", dir)].into_iter().filter(|(_, value)| !value.is_empty()) {
            write!(f, ", {start} {value}")?;
        }
        f.write_str(if *is_privileged { ", privileged" } else { "" })
    }
}
