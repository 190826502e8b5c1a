//! Applies the `--change` option of `commit` and `import`: Dockerfile instructions that do not run anything.

use serde_json::{Map, Value};

use crate::command::Command;
use crate::expand::Expander;
use crate::limits::Budget;
use crate::lines::{self, Line};
use crate::setting::{self, Config, EnvIndex, Setting};
use crate::words;

/// Instructions that Docker accepts for `commit` and `import`.
const ALLOWED: &str = "CMD, ENTRYPOINT, ENV, EXPOSE, HEALTHCHECK, LABEL, ONBUILD, STOPSIGNAL, USER, VOLUME and WORKDIR";

/// An instruction is not valid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid change \"{line}\": {problem}")]
pub struct ChangeError {
    /// The instruction as given by the user.
    pub line: String,
    /// Description of the problem.
    pub problem: String,
}

/// Applies the instructions in order to the image's defaults for containers (Docker's `Config`).
///
/// # Errors
///
/// If an instruction is not valid. The following ones are not applied.
pub fn apply_changes(config: &mut Map<String, Value>, changes: &[String]) -> Result<(), ChangeError> {
    let text = changes.join("\n");
    let document = lines::split(&text).map_err(|error| {
        let line = text.lines().zip(1..).find(|(_, number)| *number == error.lines.first);
        ChangeError { line: line.map_or("…", |(line, _)| line).to_owned(), problem: error.message }
    })?;
    let (budget, mut env, mut has_own_cmd) = (Budget::default(), EnvIndex::of(config), false);
    for line in document.lines {
        let applied = parse(&line, document.escape, config, &budget).and_then(|setting| {
            has_own_cmd |= matches!(setting, Setting::Cmd(_));
            setting.apply(config, &mut env, has_own_cmd, &budget)
        });
        applied.map_err(|problem| ChangeError { line: line.text, problem })?;
    }
    Ok(())
}

/// Parses an instruction, and expands its variables with the values from `config`.
fn parse(line: &Line, escape: char, config: &Config, budget: &Budget) -> Result<Setting, String> {
    let keyword = line.keyword().to_ascii_uppercase();
    let refused = || format!("{} is not a valid change command: must be one of {ALLOWED}", keyword.to_lowercase());
    if !ALLOWED.replace(" and", ",").split(", ").any(|allowed| allowed == keyword) {
        return Err(refused());
    }
    let Command::Setting(written) = Command::parse(line, escape)? else { return Err(refused()) };
    if matches!(&written, Setting::User(user) if words::split(user, escape)?.len() > 1) {
        return Err("it takes one argument".into());
    }
    let variables = setting::variables(config);
    budget.spend(variables.iter().map(|(name, value)| name.len() + value.len()).sum())?;
    match written.expanded(&mut Expander::new(&variables, escape, budget))? {
        Setting::Workdir(path) if path.is_empty() => Err("it needs a path".into()),
        setting => Ok(setting),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn changed(changes: &[&str]) -> Result<Value, ChangeError> {
        let config =
            json!({ "Env": ["PATH=/bin", "A=1"], "Cmd": ["sh"], "Entrypoint": ["/run"], "WorkingDir": "/srv" });
        let Value::Object(mut config) = config else { unreachable!() };
        let changes: Vec<String> = changes.iter().map(|change| (*change).to_owned()).collect();
        apply_changes(&mut config, &changes).map(|()| config.into())
    }

    #[test]
    fn instructions_change_the_config_as_in_a_dockerfile() {
        for (changes, key, expected) in [
            (&["CMD [\"a\", \"b c\"]"][..], "Cmd", json!(["a", "b c"])),
            (&["cmd echo $A"], "Cmd", json!(["/bin/sh", "-c", "echo $A"])),
            (&["ENTRYPOINT [\"/new\"]"], "Cmd", json!(null)),
            (&["CMD x", "ENTRYPOINT [\"/new\"]"], "Cmd", json!(["/bin/sh", "-c", "x"])),
            (&["ENTRYPOINT []"], "Entrypoint", json!(null)),
            (
                &["ENV PATH=$PATH:/opt B='$A' C=\"x ${A} ${Z:-z}\""],
                "Env",
                json!(["PATH=/bin:/opt", "A=1", "B=$A", "C=x 1 z"]),
            ),
            (&["ENV A two words"], "Env", json!(["PATH=/bin", "A=two words"])),
            (
                &["EXPOSE 80 53/UDP 8000-8001"],
                "ExposedPorts",
                json!({"80/tcp":{}, "53/udp":{}, "8000/tcp":{}, "8001/tcp":{}}),
            ),
            (&["LABEL a=b \"c d\"=e\\ f"], "Labels", json!({"a": "b", "c d": "e f"})),
            (&["VOLUME [\"/a b\"]", "VOLUME /c $A"], "Volumes", json!({"/a b":{}, "/c":{}, "1":{}})),
            (&["WORKDIR sub/../data"], "WorkingDir", json!("/srv/data")),
            (&["USER 33:33"], "User", json!("33:33")),
            (&["ONBUILD RUN make"], "OnBuild", json!(["RUN make"])),
            (
                &["HEALTHCHECK --interval=5s --retries=2 CMD true || false"],
                "Healthcheck",
                json!({"Interval": 5_000_000_000_u64, "Retries": 2, "Test": ["CMD-SHELL", "true || false"]}),
            ),
            (&["STOPSIGNAL SIGQUIT"], "StopSignal", json!("SIGQUIT")),
            (&["# a word", "", "ENV A=2 \\", "B=3"], "Env", json!(["PATH=/bin", "A=2", "B=3"])),
        ] {
            let config = changed(changes).unwrap();
            assert_eq!(config.get(key).cloned().unwrap_or_default(), expected, "{changes:?}");
        }
    }

    #[test]
    fn invalid_changes_are_reported() {
        for (change, words) in [
            ("RUN make", "run is not a valid change command"),
            ("SHELL [\"sh\"]", "not a valid change command"),
            ("ENV", "needs a name"),
            ("ENV A", "needs a value"),
            ("ENV A='b", "quote is not closed"),
            ("EXPOSE http", "\"http\" is not a port"),
            ("EXPOSE 9-8", "is not a port"),
            ("USER a b", "one argument"),
            ("ONBUILD ONBUILD RUN x", "isn't allowed"),
            ("HEALTHCHECK --interval=x CMD true", "--interval cannot be \"x\""),
            ("HEALTHCHECK true", "needs CMD"),
        ] {
            let error = changed(&[change]).unwrap_err().to_string();
            assert!(error.starts_with(&format!("invalid change \"{change}\"")) && error.contains(words), "{error}");
        }
    }
}
