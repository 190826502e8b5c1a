//! Validation of the settings of managed volumes.

use std::time::Duration;

use super::{Found, Violation, volume_name};
use crate::constraint::Constraint;
use crate::limits::{
    BACKUPS_KEPT_MAX, HOOK_TIMEOUT_RANGE_MS, MAX_PAUSE_RANGE_MS, STANDBY_AGE_MAX_MS, STANDBY_EVERY_MIN_MS,
    STANDBYS_MAX, VOLUME_SETTINGS_BYTES_MAX,
};
use crate::parse::cron::Cron;
use crate::parse::format_duration;
use crate::volume::{BackupSettings, DrainPolicy, StandbySettings, VolumePolicy, VolumeSettings};

/// Returns the violations of a policy's name and settings.
#[must_use]
pub fn volume_policy(policy: &VolumePolicy) -> Vec<Violation> {
    let mut found = Found(volume_settings(&policy.settings));
    let name = policy.name.replacen("{{.Task.Slot}}", "1", 1);
    found.check_value(!name.contains("{{"), "volume", &policy.name, || {
        "the name of a volume with settings may contain {{.Task.Slot}} once, and no other template".into()
    });
    found.add_some("volume", volume_name(&name).filter(|_| !name.contains("{{")));
    found.0
}

/// Returns the violations of the rules that do not depend on the cluster. The fields are the flags of `volume update`.
#[must_use]
pub fn volume_settings(settings: &VolumeSettings) -> Vec<Violation> {
    let mut found = Found::default();
    let is_exclusive = settings.writers == Some(crate::volume::Writers::One);
    found.check_value(settings.drain != Some(DrainPolicy::Leave) || !is_exclusive, "drain", DrainPolicy::Leave, || {
        "must be move or wait for a volume with one writer".into()
    });
    if let Some(pause) = settings.max_pause {
        within(&mut found, "max-pause", pause, MAX_PAUSE_RANGE_MS);
    }
    if let Some(wanted) = &settings.backup {
        backup(&mut found, wanted);
    }
    if let Some(wanted) = &settings.standby {
        standby(&mut found, wanted);
    }
    let is_copied = settings.backup.is_some() || settings.standby.is_some();
    found.check_value(settings.drain != Some(DrainPolicy::Leave) || !is_copied, "drain", DrainPolicy::Leave, || {
        "must be move or wait with backups or standby copies, because an empty volume would replace their data".into()
    });
    match (settings.failover, &settings.standby) {
        (None, _) => {}
        (Some(_), None) => found.add("auto-failover", "it needs a standby copy to fail over to; add one"),
        (Some(failover), Some(standby)) => {
            // A copy is usually as old as the interval, so a lower limit would reject most copies.
            let every_ms = u64::try_from(standby.every.as_millis()).unwrap_or(u64::MAX).min(STANDBY_AGE_MAX_MS);
            within(&mut found, "max-loss", failover.max_loss, (every_ms, STANDBY_AGE_MAX_MS));
        }
    }
    let bytes: usize = settings.listed().iter().map(|(_, value)| value.len()).sum();
    found.check(bytes <= VOLUME_SETTINGS_BYTES_MAX, "settings", || {
        format!("they have {bytes} bytes; the limit is {VOLUME_SETTINGS_BYTES_MAX}; put long commands into a script")
    });
    found.0
}

fn within(found: &mut Found, field: &str, value: Duration, (min_ms, max_ms): (u64, u64)) {
    let (min, max) = (Duration::from_millis(min_ms), Duration::from_millis(max_ms));
    found.check_value((min..=max).contains(&value), field, format_duration(value), || {
        format!("must be from {} to {}", format_duration(min), format_duration(max))
    });
}

fn backup(found: &mut Found, backup: &BackupSettings) {
    found.0.extend(Cron::parse(&backup.schedule.cron).err().map(|error| Violation::of_parse("backup-schedule", error)));
    let most = backup.keep.counts().into_iter().max().unwrap_or(0);
    found.check((1..=BACKUPS_KEPT_MAX).contains(&most), "backup-keep", || {
        format!("each number must be 0-{BACKUPS_KEPT_MAX}, and at least one must be above 0")
    });
    for path in &backup.paths {
        let is_inside = !path.is_empty() && !path.starts_with('/') && path.split('/').all(|part| part != "..");
        found.check_value(is_inside && !path.contains(char::is_control), "backup-path", path, || {
            "must be relative to the volume and without \"..\", e.g. dumps".into()
        });
    }
    for (field, hook) in [("backup-before", &backup.before), ("backup-after", &backup.after)] {
        let Some(hook) = hook else { continue };
        let has_program = hook.command.first().is_some_and(|program| !program.is_empty());
        found.check(has_program, field, || "a command is required".into());
        found.check(!hook.command.iter().any(|word| word.contains('\0')), field, || "it contains a zero byte".into());
        within(found, &format!("{field}-timeout"), hook.timeout, HOOK_TIMEOUT_RANGE_MS);
    }
}

fn standby(found: &mut Found, standby: &StandbySettings) {
    found.check_value((1..=STANDBYS_MAX).contains(&standby.copies), "standby", standby.copies, || {
        format!("must be 0-{STANDBYS_MAX}")
    });
    within(found, "standby-every", standby.every, (STANDBY_EVERY_MIN_MS, STANDBY_AGE_MAX_MS));
    for text in &standby.constraints {
        if let Err(error) = Constraint::parse(text) {
            found.0.push(Violation::of_value("standby-constraint", text, error.to_string()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::volume::{FailoverSettings, Hook, Retention};

    fn valid() -> VolumeSettings {
        VolumeSettings {
            backup: Some(BackupSettings::new("offsite".into())),
            standby: Some(StandbySettings::new(1)),
            failover: Some(FailoverSettings::DEFAULT),
            ..VolumeSettings::default()
        }
    }

    #[test]
    fn each_wrong_setting_is_refused_with_the_allowed_values() {
        assert_eq!(volume_settings(&valid()), []);
        type Change = fn(&mut VolumeSettings);
        let cases: [(Change, &str); 10] = [
            (|s| s.drain = Some(DrainPolicy::Leave), "invalid drain \"leave\": must be move or wait"),
            (|s| s.max_pause = Some(Duration::ZERO), "invalid max-pause \"0s\": must be from 100ms to 10m0s"),
            (|s| s.standby = None, "invalid auto-failover: it needs a standby"),
            (|s| s.standby = Some(StandbySettings::new(3)), "invalid standby \"3\": must be 0-2"),
            (
                |s| s.standby.as_mut().unwrap().every = Duration::from_secs(9),
                "invalid standby-every \"9s\": must be from 10s",
            ),
            (
                |s| s.standby.as_mut().unwrap().every = Duration::from_secs(600),
                "invalid max-loss \"5m0s\": must be from 10m0s",
            ),
            (|s| s.backup.as_mut().unwrap().keep = Retention::default(), "invalid backup-keep"),
            (|s| s.backup.as_mut().unwrap().paths = vec!["a/../..".into()], "invalid backup-path \"a/../..\""),
            (|s| s.backup.as_mut().unwrap().after = Some(Hook::new(Vec::new())), "invalid backup-after: a command"),
            (|s| s.backup.as_mut().unwrap().schedule.cron = "often".into(), "invalid backup-schedule \"often\""),
        ];
        for (change, start) in cases {
            let mut settings = valid();
            change(&mut settings);
            let found: Vec<String> = volume_settings(&settings).iter().map(ToString::to_string).collect();
            assert!(found.len() == 1 && found[0].starts_with(start), "{start}: {found:?}");
        }
    }

    #[test]
    fn only_the_slot_can_be_a_template_in_the_name() {
        let count = |name: &str| volume_policy(&VolumePolicy { name: name.into(), ..VolumePolicy::default() }).len();
        assert_eq!(["data", "data-{{.Task.Slot}}", "data-{{.Node.ID}}", "../x"].map(count), [0, 0, 1, 1]);
    }
}
