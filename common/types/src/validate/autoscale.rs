//! Validation of the settings of autoscaling.

use std::time::Duration;

use super::{Found, Violation, duplicates};
use crate::edge::{domain, enables_traefik};
use crate::limits::{
    AUTOSCALE_CPU_MAX_PERCENT, AUTOSCALE_IDLE_MAX_MS, AUTOSCALE_IDLE_MIN_MS, AUTOSCALE_REQUESTS_MAX,
    AUTOSCALE_SCHEDULES_MAX, REPLICAS_MAX,
};
use crate::parse::cron::Cron;
use crate::parse::format_duration;
use crate::spec::{Autoscale, ServiceMode, ServiceSpec};

const FIELD: &str = "autoscale";

pub(super) fn autoscale(found: &mut Found, spec: &ServiceSpec) {
    let Some(autoscale) = &spec.autoscale else { return };
    let Autoscale { min, max, cpu, requests, active, at, time_zone: _, idle } = autoscale;
    found.check(matches!(spec.mode, ServiceMode::Replicated { .. }), FIELD, || {
        format!("this service is {}; use --mode replicated", spec.mode)
    });
    found.check(!spec.is_stateful, FIELD, || {
        "each replica of a stateful service has its own data; scale it by hand".into()
    });
    found.check(autoscale.has_target() || !at.is_empty() || idle.is_some(), FIELD, || {
        "nothing changes the number of tasks; add cpu, requests, active, at or idle".into()
    });
    within(found, "max", *max, 1, REPLICAS_MAX);
    within(found, "min", *min, 0, u64::from(*max));
    // A task cannot use more than its limit, and the number only grows when the use is a tenth above the target.
    let (cpu_key, cpu_most) = match spec.task.resources.limit_cpu.0 {
        0 => ("cpu", AUTOSCALE_CPU_MAX_PERCENT),
        _ => ("cpu, in percent of the task's limit,", 90),
    };
    for (key, target, most) in [
        (cpu_key, cpu, cpu_most),
        ("requests", requests, AUTOSCALE_REQUESTS_MAX),
        ("active", active, AUTOSCALE_REQUESTS_MAX),
    ] {
        target.iter().for_each(|target| within(found, key, *target, 1, most));
    }
    let has_domain = domain::labels(&spec.labels).next().is_some() || enables_traefik(spec);
    for (key, is_set) in [("requests", requests.is_some()), ("active", active.is_some()), ("idle", idle.is_some())] {
        found.check(has_domain || !is_set, FIELD, || {
            format!("{key} only counts requests through the edge; give the service a domain")
        });
    }
    sleep(found, autoscale);
    schedules(found, autoscale);
}

fn within(found: &mut Found, key: &str, value: u32, least: u64, most: u64) {
    found.check((least..=most).contains(&u64::from(value)), FIELD, || {
        format!("{key} is {value}; must be {least}-{most}")
    });
}

fn sleep(found: &mut Found, autoscale: &Autoscale) {
    let Some(idle) = autoscale.idle else {
        found.check(autoscale.min > 0, FIELD, || "min=0 needs idle, e.g. idle=10m".into());
        return;
    };
    found.check(autoscale.min == 0, FIELD, || "idle stops all tasks, so it needs min=0".into());
    let [least, most] = [AUTOSCALE_IDLE_MIN_MS, AUTOSCALE_IDLE_MAX_MS].map(Duration::from_millis);
    found.check((least..=most).contains(&idle), FIELD, || {
        let [idle, least, most] = [idle, least, most].map(format_duration);
        format!("idle is {idle}; must be from {least} to {most}")
    });
}

fn schedules(found: &mut Found, Autoscale { min, max, at, time_zone, .. }: &Autoscale) {
    if at.len() > AUTOSCALE_SCHEDULES_MAX {
        found.add(FIELD, format!("at has {} entries; the limit is {AUTOSCALE_SCHEDULES_MAX}", at.len()));
        return;
    }
    found.check(time_zone.is_empty() || !at.is_empty(), FIELD, || "the time zone has no effect without at".into());
    for entry in at {
        found.0.extend(Cron::parse(&entry.cron).err().map(|error| Violation::of_parse(FIELD, error)));
        within(found, "the minimum in at", entry.min, u64::from(*min), u64::from(*max));
    }
    for twice in duplicates(at.iter().map(|entry| &entry.cron)) {
        found.0.push(Violation::of_value(FIELD, twice, "this schedule is specified more than once"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parse::parse_autoscale;
    use crate::units::NanoCpus;

    fn violations(text: &str, edit: fn(&mut ServiceSpec)) -> String {
        let mut spec = ServiceSpec { autoscale: parse_autoscale(text).unwrap(), ..ServiceSpec::default() };
        domain::add(&mut spec.labels, "shop.example.com");
        edit(&mut spec);
        let mut found = Found::default();
        autoscale(&mut found, &spec);
        found.0.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n")
    }

    #[test]
    fn each_value_out_of_range_is_named_with_the_range() {
        for valid in ["min=2,max=10,cpu=250", "min=0,idle=10s", "min=0,max=3,active=1,idle=1h,at=@daily:0"] {
            assert_eq!(violations(valid, |_| {}), "");
        }
        for (text, expected) in [
            ("min=3,max=2,cpu=70", "min is 3; must be 0-2"),
            ("max=1000001,cpu=70", "max is 1000001; must be 1-1000000"),
            ("max=2,cpu=0", "cpu is 0; must be 1-10000"),
            ("max=2,requests=0", "requests is 0; must be 1-1000000"),
            ("max=2", "nothing changes the number of tasks"),
            ("min=0,max=2,cpu=70", "min=0 needs idle"),
            ("idle=1m", "it needs min=0"),
            ("min=0,idle=9s", "idle is 9s; must be from 10s to 168h0m0s"),
            ("max=2,at=@daily:3", "the minimum in at is 3; must be 1-2"),
            ("at=0 25 * * *:3", "hour is \"25\", not 0-23"),
            ("at=@daily:3,at=@daily:1", "more than once"),
            ("max=2,cpu=70,time-zone=UTC", "no effect without at"),
            ("at=@daily:1,".repeat(25).trim_end_matches(','), "at has 25 entries; the limit is 24"),
        ] {
            let found = violations(text, |_| {});
            assert!(found.starts_with("invalid autoscale") && found.contains(expected), "{text}: {found}");
        }
    }

    #[test]
    fn settings_that_cannot_work_for_the_service_are_refused() {
        assert!(violations("max=2,cpu=70", |spec| spec.mode = ServiceMode::Global).contains("this service is global"));
        assert!(violations("max=2,cpu=70", |spec| spec.is_stateful = true).contains("stateful"));
        assert!(violations("min=0,idle=1m", |spec| spec.labels.clear()).contains("give the service a domain"));
        assert_eq!(violations("max=2,cpu=70", |spec| spec.labels.clear()), "");
        let limited = violations("max=2,cpu=95", |spec| spec.task.resources.limit_cpu = NanoCpus(1_000_000_000));
        assert_eq!(limited, "invalid autoscale: cpu, in percent of the task's limit, is 95; must be 1-90");
    }
}
