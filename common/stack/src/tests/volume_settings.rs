//! Tests of `x-rswarm` under volumes.

use super::*;

fn with_volume(service: &str, volume: &str) -> String {
    format!("services:\n  db: {{image: a, volumes: [\"data:/data\"]{service}}}\nvolumes:\n  data: {{{volume}}}\n")
}

fn listed(stack: &Stack) -> Vec<String> {
    let all = stack.volumes.iter().flat_map(|policy| policy.settings.listed());
    all.map(|(key, value)| format!("{key}={value}")).collect()
}

#[test]
fn all_keys_become_settings_of_the_volume() {
    let keys = "x-rswarm: {drain: wait, max_pause: 2s, standby: {copies: 2, constraints: [node.labels.zone==b]}, \
                failover: {auto: true}, backup: {target: offsite, keep: {daily: 3}, consistency: none, paths: [dump], \
                before: {service: db, command: sync -f, timeout: 5s}}}";
    let stack = stack(&with_volume("", keys));
    assert_eq!((stack.volumes[0].name.as_str(), stack.volumes[0].stack.as_str()), ("app_data", "app"));
    let expected = [
        "drain=wait",
        "max_pause=2s",
        "backup.target=offsite",
        "backup.schedule=@daily",
        "backup.keep=daily=3",
        "backup.consistency=none",
        "backup.paths=dump",
        "backup.before=[\"sync\", \"-f\"] in app_db within 5s",
        "standby.copies=2",
        "standby.every=1m0s",
        "standby.constraints=node.labels.zone==b",
        "failover.auto=true",
        "failover.max_loss=5m0s",
    ];
    assert_eq!(listed(&stack), expected);
}

#[test]
fn the_settings_of_a_stateful_service_apply_to_the_volume_of_each_replica() {
    let stack = stack(&with_volume(", x-rswarm: {stateful: true}", "x-rswarm: {backup: offsite, standby: 1}"));
    let names: Vec<&str> = stack.volumes.iter().map(|policy| policy.name.as_str()).collect();
    assert_eq!(names, ["app_data-{{.Task.Slot}}"]);
}

#[test]
fn a_later_file_replaces_the_command_of_a_hook_and_keeps_the_other_settings() {
    let first = with_volume("", "x-rswarm: {backup: {target: offsite, before: {command: [a, b]}}}");
    let second = "volumes: {data: {x-rswarm: {backup: {before: {command: [c]}}}}}";
    let stack = load_texts(&[&first, second], &env(&[])).unwrap();
    let backup = stack.volumes[0].settings.backup.clone().unwrap();
    assert_eq!((backup.target, backup.before.unwrap().command), ("offsite".to_owned(), vec!["c".to_owned()]));
}

#[test]
fn a_volume_that_a_later_file_makes_external_keeps_its_settings() {
    let first = with_volume("", "x-rswarm: {backup: offsite}");
    let stack = load_texts(&[&first, "volumes: {data: {external: true}}"], &env(&[])).unwrap();
    assert_eq!(stack.volumes[0].name, "data");
    assert!(stack.volumes[0].settings.backup.is_some());
}

#[test]
fn wrong_settings_are_reported_with_their_key() {
    for (volume, complaint) in [
        ("x-rswarm: {standby: {every: 1s}}", "volumes.data.x-rswarm.standby.every \"1s\": must be from 10s"),
        ("x-rswarm: {failover: {auto: true}}", "x-rswarm.failover.auto: it needs a standby"),
        ("x-rswarm: {backup: {target: a, after: {service: bd, command: x}}}", "has no service \"bd\""),
        ("x-rswarm: {drain: stay}", "unknown drain policy"),
        ("x-rswarm: {bakup: a}", "did you mean \"backup\""),
        ("driver: rexray, x-rswarm: {drain: move}", "only volumes of the local driver"),
    ] {
        let found = complaints(&[&with_volume("", volume)]);
        assert!(found.len() == 1 && found[0].contains(complaint), "{found:?}");
    }
}
