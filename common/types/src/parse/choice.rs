//! Parsers for values that are one of several words, such as modes, conditions and orders.

use std::str::FromStr;

use super::ParseError;
use crate::spec::{
    Availability, Control, DependencyCondition, EndpointMode, FailureAction, MountKind, Overlap, PublishMode,
    RestartCondition, Role, ServiceMode, UpdateOrder,
};
use crate::volume::{Consistency, DrainPolicy};

macro_rules! choice {
    ($kind:ty, $what:literal, { $($word:literal => $value:expr),+ $(,)? } $(, later { $($later:literal),+ })?) => {
        impl FromStr for $kind {
            type Err = ParseError;

            fn from_str(text: &str) -> Result<Self, ParseError> {
                const WORDS: &[&str] = &[$($word),+];
                match text.to_ascii_lowercase().as_str() {
                    $($word => Ok($value),)+
                    $($(word @ $later => Err(ParseError::new(
                        text,
                        format!(concat!($what, " {} is not supported"), word),
                        WORDS.join(", "),
                    )),)+)?
                    _ => Err(ParseError::new(text, concat!("unknown ", $what), WORDS.join(", "))),
                }
            }
        }
    };
}

choice!(RestartCondition, "restart condition", {
    "none" => Self::None,
    "on-failure" => Self::OnFailure,
    "any" => Self::Any,
});
choice!(UpdateOrder, "update order", { "stop-first" => Self::StopFirst, "start-first" => Self::StartFirst });
choice!(FailureAction, "failure action", {
    "pause" => Self::Pause,
    "continue" => Self::Continue,
    "rollback" => Self::Rollback,
});
choice!(DependencyCondition, "condition", {
    "service_started" => Self::Started,
    "service_healthy" => Self::Healthy,
    "service_completed_successfully" => Self::Completed,
});
choice!(Overlap, "overlap", { "wait" => Self::Wait, "replace" => Self::Replace });
choice!(EndpointMode, "endpoint mode", { "vip" => Self::Vip, "dnsrr" => Self::DnsRr });
choice!(PublishMode, "publish mode", { "ingress" => Self::Ingress, "host" => Self::Host });
choice!(MountKind, "mount type", {
    "volume" => Self::Volume,
    "bind" => Self::Bind,
    "tmpfs" => Self::Tmpfs,
    "image" => Self::Image,
}, later { "npipe", "cluster" });
choice!(Role, "role", { "worker" => Self::Worker, "manager" => Self::Manager });
choice!(Availability, "availability", {
    "active" => Self::Active,
    "pause" => Self::Pause,
    "drain" => Self::Drain,
});
choice!(Control, "control", { "none" => Self::None, "read" => Self::Read, "full" => Self::Full });
choice!(crate::volume::Writers, "number of writers", { "one" => Self::One, "many" => Self::Many });
choice!(DrainPolicy, "drain policy", { "move" => Self::Move, "wait" => Self::Wait, "leave" => Self::Leave });
choice!(Consistency, "consistency", { "pause" => Self::Pause, "none" => Self::None });

/// Value of `--mode` and `deploy.mode`. It determines how the number of tasks is decided.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ModeWord {
    Replicated,
    Global,
    ReplicatedJob,
    GlobalJob,
}

impl ModeWord {
    /// Returns the service mode with `count` tasks. Global modes ignore `count`.
    #[must_use]
    pub fn mode(self, count: u64) -> ServiceMode {
        match self {
            Self::Replicated => ServiceMode::Replicated { replicas: count },
            Self::Global => ServiceMode::Global,
            Self::ReplicatedJob => ServiceMode::ReplicatedJob { completions: count, max_concurrent: 0 },
            Self::GlobalJob => ServiceMode::GlobalJob,
        }
    }
}

choice!(ModeWord, "mode", {
    "replicated" => Self::Replicated,
    "global" => Self::Global,
    "replicated-job" => Self::ReplicatedJob,
    "global-job" => Self::GlobalJob,
});

/// Value of `--endpoint-affinity`: which connections go to the same task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AffinityWord {
    None,
    ClientIp,
}

choice!(AffinityWord, "endpoint affinity", { "none" => Self::None, "client-ip" => Self::ClientIp });

/// Value of `--endpoint-prefer`: which tasks are preferred for new connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PreferWord {
    Any,
    Site,
    Local,
}

choice!(PreferWord, "endpoint preference", { "any" => Self::Any, "site" => Self::Site, "local" => Self::Local });
choice!(crate::pressure::Priority, "priority", { "high" => Self::High, "normal" => Self::Normal, "low" => Self::Low });

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn choices_survive_print_and_parse() {
        for value in [RestartCondition::None, RestartCondition::OnFailure, RestartCondition::Any] {
            assert_eq!(value.to_string().parse(), Ok(value));
        }
        for value in [UpdateOrder::StopFirst, UpdateOrder::StartFirst] {
            assert_eq!(value.to_string().parse(), Ok(value));
        }
        for value in [FailureAction::Pause, FailureAction::Continue, FailureAction::Rollback] {
            assert_eq!(value.to_string().parse(), Ok(value));
        }
        for value in [DependencyCondition::Started, DependencyCondition::Healthy, DependencyCondition::Completed] {
            assert_eq!(value.to_string().parse(), Ok(value));
        }
        for value in [EndpointMode::Vip, EndpointMode::DnsRr] {
            assert_eq!(value.to_string().parse(), Ok(value));
        }
        for value in [Availability::Active, Availability::Pause, Availability::Drain] {
            assert_eq!(value.to_string().parse(), Ok(value));
        }
        for value in [Control::None, Control::Read, Control::Full] {
            assert_eq!(value.to_string().parse(), Ok(value));
        }
    }

    #[test]
    fn unsupported_choices_are_refused_by_name() {
        assert_eq!(
            "npipe".parse::<MountKind>().unwrap_err().to_string(),
            "\"npipe\": mount type npipe is not supported\n       allowed: volume, bind, tmpfs, image"
        );
        assert_eq!(
            "always".parse::<RestartCondition>().unwrap_err().to_string(),
            "\"always\": unknown restart condition\n       allowed: none, on-failure, any"
        );
    }
}
