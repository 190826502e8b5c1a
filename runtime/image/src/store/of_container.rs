//! Combines an image's config with the options of a container, for `docker commit`.

use std::time::Duration;

use rswarm_types::spec::ServiceSpec;
use serde_json::{Map, Value, json};

/// Returns Docker's `Config` of a container.
pub(crate) fn container_config(of_image: Value, spec: &ServiceSpec) -> Map<String, Value> {
    let mut config = if let Value::Object(config) = of_image { config } else { Map::new() };
    let container = &spec.task.container;
    for (key, text) in
        [("User", &container.user), ("WorkingDir", &container.dir), ("StopSignal", &container.stop_signal)]
    {
        if !text.is_empty() {
            config.insert(key.into(), text.as_str().into());
        }
    }
    let own = container.entrypoint();
    if own.is_some() || !container.args.is_empty() {
        config.insert("Cmd".into(), list(&container.args));
    }
    if let Some(entrypoint) = own {
        config.insert("Entrypoint".into(), list(entrypoint));
    }
    set_env(&mut config, &container.env);
    let labels = container.labels.iter().map(|(key, value)| (key.clone(), value.as_str().into()));
    extend(&mut config, "Labels", labels);
    let ports = spec.endpoint.ports.iter().map(|port| (format!("{}/{}", port.target, port.protocol), json!({})));
    extend(&mut config, "ExposedPorts", ports);
    let anonymous = container.mounts.iter().filter(|mount| mount.is_anonymous());
    extend(&mut config, "Volumes", anonymous.map(|mount| (mount.target.clone(), json!({}))));
    if let Some(check) = container.healthcheck.as_ref().filter(|check| !check.test.is_empty()) {
        let nanos = |time: Option<Duration>| u64::try_from(time.unwrap_or_default().as_nanos()).unwrap_or(u64::MAX);
        let shown = json!({ "Test": check.test, "Interval": nanos(check.interval), "Timeout": nanos(check.timeout),
            "StartPeriod": nanos(check.start_period), "StartInterval": nanos(check.start_interval), "Retries": check.retries });
        config.insert("Healthcheck".into(), shown);
    }
    config
}

/// Overrides a Docker `Config` with the values that are set in another one.
pub(crate) fn put_over(config: &mut Map<String, Value>, mut said: Map<String, Value>) {
    let is_said = |value: &Value| match value {
        Value::Null => false,
        Value::String(text) => !text.is_empty(),
        Value::Array(all) => !all.is_empty(),
        Value::Object(all) => !all.is_empty(),
        Value::Bool(_) | Value::Number(_) => true,
    };
    said.retain(|_, value| is_said(value));
    if said.contains_key("Entrypoint") {
        // A new entrypoint also resets the command.
        config.remove("Cmd");
    }
    if let Some(Value::Array(env)) = said.remove("Env") {
        let env: Vec<String> = env.iter().filter_map(|value| value.as_str().map(str::to_owned)).collect();
        set_env(config, &env);
    }
    for key in ["ExposedPorts", "Labels", "Volumes"] {
        if let Some(Value::Object(more)) = said.remove(key) {
            extend(config, key, more.into_iter());
        }
    }
    let words = ["Cmd", "Entrypoint", "Healthcheck", "OnBuild", "Shell", "StopSignal", "User", "WorkingDir"];
    config.extend(said.into_iter().filter(|(key, _)| words.contains(&key.as_str())));
}

/// Returns `null` for an empty list, as Docker does.
fn list(words: &[String]) -> Value {
    if words.is_empty() { Value::Null } else { words.into() }
}

fn extend(config: &mut Map<String, Value>, key: &str, more: impl Iterator<Item = (String, Value)>) {
    let mut more = more.peekable();
    if more.peek().is_none() {
        return;
    }
    let all = config.entry(key).or_insert(Value::Null);
    if !all.is_object() {
        *all = json!({});
    }
    if let Some(all) = all.as_object_mut() {
        all.extend(more);
    }
}

/// Adds environment variables. `KEY` without `=` removes a variable of the image.
fn set_env(config: &mut Map<String, Value>, own: &[String]) {
    let known = config.get("Env").and_then(Value::as_array).cloned().unwrap_or_default();
    let mut all: Vec<String> = known.iter().filter_map(|value| value.as_str().map(str::to_owned)).collect();
    for variable in own {
        let key = variable.split('=').next();
        let same = |other: &String| other.split('=').next() == key;
        match (all.iter().position(same), variable.contains('=')) {
            (Some(at), true) => all[at].clone_from(variable),
            (None, true) => all.push(variable.clone()),
            (Some(at), false) => drop(all.remove(at)),
            (None, false) => {}
        }
    }
    config.insert("Env".into(), list(&all));
}

#[cfg(test)]
mod tests {
    use rswarm_types::spec::{ContainerSpec, Mount, PortConfig, no_entrypoint};

    use super::*;

    #[test]
    fn the_config_of_a_commit_overrides_that_of_the_container() {
        let after = |said: Value| {
            let known = json!({ "Env": ["A=1", "B=2"], "Cmd": ["sh"], "User": "5", "Labels": {"a": "b"} });
            let (Value::Object(mut config), Value::Object(said)) = (known, said) else { panic!("objects") };
            put_over(&mut config, said);
            Value::Object(config)
        };
        let empty = json!({ "Env": null, "Cmd": [], "User": "", "Tty": false, "Hostname": "x" });
        assert_eq!(after(empty), after(json!({})), "clients write out every field");
        let said = after(json!({ "Env": ["B=3"], "Labels": {"c": "d"}, "Cmd": ["top"], "WorkingDir": "/srv" }));
        assert_eq!((&said["Env"], &said["Labels"]), (&json!(["A=1", "B=3"]), &json!({"a": "b", "c": "d"})));
        assert_eq!((&said["Cmd"], &said["WorkingDir"], &said["User"]), (&json!(["top"]), &json!("/srv"), &json!("5")));
        assert_eq!(after(json!({ "Entrypoint": ["/run"] }))["Cmd"], Value::Null);
    }

    #[test]
    fn container_options_override_the_image_config() {
        let of_image = json!({ "Env": ["A=1", "B=2"], "Cmd": ["sh"], "Entrypoint": ["/run"], "Labels": null, "OnBuild": ["RUN x"] });
        let shown = |container: ContainerSpec| {
            let mut spec = ServiceSpec::default();
            spec.task.container = container;
            spec.endpoint.ports = vec![PortConfig { target: 80, ..PortConfig::default() }];
            Value::Object(container_config(of_image.clone(), &spec))
        };
        let plain = shown(ContainerSpec::default());
        assert_eq!(
            (&plain["Cmd"], &plain["Entrypoint"], &plain["OnBuild"]),
            (&json!(["sh"]), &json!(["/run"]), &json!(["RUN x"]))
        );
        let own = shown(ContainerSpec {
            args: vec!["serve".into()],
            env: vec!["A=3".into(), "B".into(), "C=4".into()],
            labels: [("a".into(), "b".into())].into(),
            mounts: vec![Mount { target: "/data".into(), ..Mount::default() }],
            ..ContainerSpec::default()
        });
        assert_eq!((&own["Cmd"], &own["Env"]), (&json!(["serve"]), &json!(["A=3", "C=4"])));
        assert_eq!((&own["Labels"], &own["Volumes"]), (&json!({"a": "b"}), &json!({"/data": {}})));
        assert_eq!(own["ExposedPorts"], json!({"80/tcp": {}}));
        let other = shown(ContainerSpec { command: no_entrypoint(), ..ContainerSpec::default() });
        assert_eq!(
            (&other["Cmd"], &other["Entrypoint"]),
            (&Value::Null, &Value::Null),
            "another entrypoint drops the command"
        );
    }
}
