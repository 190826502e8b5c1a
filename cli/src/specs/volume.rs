//! Applies the flags of `volume update` to a volume's settings.

use rswarm_types::parse::{parse_duration, split_words};
use rswarm_types::validate;
use rswarm_types::volume::{BackupSettings, FailoverSettings, Hook, Retention, StandbySettings, VolumeSettings};

use super::{Problems, choice};
use crate::args::cluster_volume::SettingFlags;
use crate::errors::Result;

/// Applies the flags to a volume's settings.
///
/// # Errors
/// Returns all problems with the flags and the resulting settings.
pub fn change_volume(flags: &SettingFlags, settings: &mut VolumeSettings) -> Result<()> {
    let mut problems = Problems::default();
    settings.writers = problems.read("--writers", flags.writers.as_ref(), choice).or(settings.writers);
    settings.drain = problems.read("--drain", flags.drain_policy.as_ref(), choice).or(settings.drain);
    settings.max_pause = problems.read("--max-pause", flags.max_pause.as_ref(), parse_duration).or(settings.max_pause);

    if let Some(target) = &flags.backup {
        settings.backup.get_or_insert_with(|| BackupSettings::new(String::new())).target.clone_from(target);
    }
    settings.backup.take_if(|_| flags.no_backup);
    let of_backup = [
        ("--backup-schedule", flags.backup_schedule.is_some()),
        ("--backup-time-zone", flags.backup_time_zone.is_some()),
        ("--backup-keep", flags.backup_keep.is_some()),
        ("--backup-consistency", flags.backup_consistency.is_some()),
        ("--backup-path", !flags.backup_path.is_empty()),
        ("--backup-before", flags.backup_before.is_some()),
        ("--backup-after", flags.backup_after.is_some()),
    ];
    match &mut settings.backup {
        Some(own) => backup(flags, own, &mut problems),
        None => without(&mut problems, &of_backup, "--backup TARGET"),
    }
    if settings.backup.as_ref().is_none_or(|own| own.before.is_none() && own.after.is_none()) {
        let of_hooks = [
            ("--backup-hook-service", flags.backup_hook_service.is_some()),
            ("--backup-hook-timeout", flags.backup_hook_timeout.is_some()),
        ];
        without(&mut problems, &of_hooks, "--backup-before or --backup-after");
    }

    match flags.standby {
        None => {}
        Some(0) => settings.standby = None,
        Some(copies) => settings.standby.get_or_insert_with(|| StandbySettings::new(copies)).copies = copies,
    }
    if let Some(own) = &mut settings.standby {
        own.every = problems.read("--standby-every", flags.standby_every.as_ref(), parse_duration).unwrap_or(own.every);
        replace(&mut own.constraints, &flags.standby_constraint);
    } else {
        let of_standby = [
            ("--standby-every", flags.standby_every.is_some()),
            ("--standby-constraint", !flags.standby_constraint.is_empty()),
        ];
        without(&mut problems, &of_standby, "--standby 1");
    }

    settings.failover = settings.failover.or(flags.auto_failover.then_some(FailoverSettings::DEFAULT));
    settings.failover.take_if(|_| flags.no_auto_failover);
    if let Some(own) = &mut settings.failover {
        own.max_loss = problems.read("--max-loss", flags.max_loss.as_ref(), parse_duration).unwrap_or(own.max_loss);
    } else {
        without(&mut problems, &[("--max-loss", flags.max_loss.is_some())], "--auto-failover");
    }
    problems.broken(validate::volume_settings(settings));
    problems.finish()
}

/// Reports the given flags, which need another one.
fn without(problems: &mut Problems, flags: &[(&str, bool)], needed: &str) {
    for (flag, _) in flags.iter().filter(|(_, is_given)| *is_given) {
        problems.say(format!("{flag} has no effect without {needed}"));
    }
}

/// Replaces a list if its flag was given. An empty value stands for an empty list.
fn replace(list: &mut Vec<String>, given: &[String]) {
    if !given.is_empty() {
        *list = given.iter().filter(|text| !text.is_empty()).cloned().collect();
    }
}

fn backup(flags: &SettingFlags, own: &mut BackupSettings, problems: &mut Problems) {
    if let Some(cron) = &flags.backup_schedule {
        own.schedule.cron.clone_from(cron);
    }
    if let Some(zone) = &flags.backup_time_zone {
        own.schedule.time_zone.clone_from(zone);
    }
    own.keep = problems.read("--backup-keep", flags.backup_keep.as_ref(), choice::<Retention>).unwrap_or(own.keep);
    let consistency = problems.read("--backup-consistency", flags.backup_consistency.as_ref(), choice);
    own.consistency = consistency.unwrap_or(own.consistency);
    replace(&mut own.paths, &flags.backup_path);
    let timeout = problems.read("--backup-hook-timeout", flags.backup_hook_timeout.as_ref(), parse_duration);
    for (flag, text, hook) in [
        ("--backup-before", &flags.backup_before, &mut own.before),
        ("--backup-after", &flags.backup_after, &mut own.after),
    ] {
        match problems.read(flag, text.as_ref(), split_words) {
            None => {}
            Some(command) if command.is_empty() => *hook = None,
            Some(command) => hook.get_or_insert_with(|| Hook::new(Vec::new())).command = command,
        }
        let Some(hook) = hook else { continue };
        hook.timeout = timeout.unwrap_or(hook.timeout);
        if let Some(service) = &flags.backup_hook_service {
            hook.service.clone_from(service);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::volume::Volume;
    use crate::args::{Command, Lazy, parse};

    /// Applies each line of flags in turn, and returns the settings or the error.
    fn after(lines: &[&str]) -> String {
        let mut settings = VolumeSettings::default();
        for line in lines {
            let words = split_words(&format!("rswarm volume update data {line}")).unwrap();
            let command = parse(words.into_iter().map(Into::into)).unwrap().command;
            let Command::Volume(Lazy(Volume::Update(update))) = command else { panic!("{line}") };
            if let Err(error) = change_volume(&update.settings, &mut settings) {
                return error.to_string();
            }
        }
        settings.listed().iter().map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn flags_change_only_their_own_settings() {
        assert_eq!(
            after(&["--standby 1 --standby-every 30s --auto-failover", "--standby 2 --drain wait"]),
            "drain=wait standby.copies=2 standby.every=30s failover.auto=true failover.max_loss=5m0s"
        );
        assert_eq!(
            after(&[
                "--backup a --backup-before 'sync -f' --backup-after x",
                "--backup b --backup-after '' --backup-keep last=2"
            ]),
            "backup.target=b backup.schedule=@daily backup.keep=last=2 backup.consistency=pause \
             backup.before=[\"sync\", \"-f\"] within 1m0s"
        );
        assert_eq!(
            after(&["--backup a --standby 1 --auto-failover", "--no-backup --standby 0 --no-auto-failover"]),
            ""
        );
    }

    #[test]
    fn a_flag_without_effect_and_a_value_out_of_range_are_refused() {
        assert_eq!(after(&["--backup-schedule @hourly"]), "--backup-schedule has no effect without --backup TARGET");
        assert_eq!(after(&["--standby 1 --max-loss 1h"]), "--max-loss has no effect without --auto-failover");
        assert_eq!(after(&["--standby 3"]), "invalid standby \"3\": must be 0-2");
        assert!(after(&["--standby 1 --auto-failover", "--standby 0"]).contains("it needs a standby"));
    }
}
