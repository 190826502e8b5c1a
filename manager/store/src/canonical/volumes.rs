//! The bytes of a volume's settings.

use rswarm_types::volume::{
    BackupSettings, Consistency, DrainPolicy, FailoverSettings, Hook, Retention, StandbySettings, VolumePolicy,
    VolumeSettings, Writers,
};

use super::Canonical;

unit_enums! {
    Writers { One = 0, Many = 1 }
    DrainPolicy { Move = 0, Wait = 1, Leave = 2 }
    Consistency { Pause = 0, None = 1 }
}

records! {
    VolumePolicy { name, stack, settings }
    VolumeSettings { drain, max_pause, backup, standby, failover; writers }
    BackupSettings { target, schedule, keep, consistency, paths, before, after }
    Retention { last, hourly, daily, weekly, monthly, yearly }
    Hook { service, command, timeout }
    StandbySettings { copies, every, constraints }
    FailoverSettings { max_loss }
}
