//! Two small stacks whose images come from a registry with a moving tag.

/// The tag of both stacks.
pub const TAG: &str = "registry.test/site:latest";
/// The compose project, and the stack with Swarm's meaning.
pub const PROJECT: &str = "site";
pub const SERVICES: &str = "api";

/// The state of the registry during one step.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Weather {
    #[default]
    Fine,
    /// Each download takes longer than a stalled update may.
    Slow,
    /// Look-ups work, and downloads get "too many requests".
    Limited,
    Down,
}

/// A command that concerns the tag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TagVerb {
    /// CI moves the tag. Prints the new digest.
    Push,
    Pull,
    Up,
    UpAlways,
    Down,
    Deploy,
    /// Rolls back the stack with Swarm's meaning.
    RollBack,
}

impl TagVerb {
    pub fn stack(self) -> &'static str {
        if matches!(self, Self::Deploy | Self::RollBack) { SERVICES } else { PROJECT }
    }

    pub(super) fn words(self) -> String {
        match self {
            Self::Push => format!("# CI pushes {TAG}"),
            Self::Pull => format!("rswarm pull {TAG}"),
            Self::Up => format!("rswarm up --no-wait -p {PROJECT}"),
            Self::UpAlways => format!("rswarm up --no-wait --pull always -p {PROJECT}"),
            Self::Down => format!("rswarm down -p {PROJECT}"),
            Self::Deploy => format!("rswarm stack deploy -d -c compose.yml {SERVICES}"),
            Self::RollBack => format!("rswarm stack rollback -d {SERVICES}"),
        }
    }
}
