//! Runs the hooks of the OCI runtime specification, which the descriptions of devices can contain.

use std::fs;
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::process::CommandExt as _;
use std::process::{Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::Failure;
use super::bundle::Config;
use crate::plan::{ContainerPlan, PlannedHook};
use crate::state::{StateDir, write_whole};

/// Maximum duration of a hook that names no timeout. The daemon waits five minutes for the whole start.
const RUN_MAX: Duration = Duration::from_secs(240);
const STEP: Duration = Duration::from_millis(1);
/// Name of the hooks that the daemon runs after a container's end, and of the file that lists those that are due.
pub(crate) const POSTSTOP: &str = "poststop";

/// The hooks of a container.
pub(super) struct Hooks<'a> {
    pub dir: &'a StateDir,
    pub plan: &'a ContainerPlan,
    pub config: &'a Config,
}

impl Hooks<'_> {
    /// Runs the hooks with this name in their order, and stops at the first one that fails.
    pub fn run(&self, name: &str, status: &str, pid: u32) -> Result<(), Failure> {
        self.plan.hooks.iter().filter(|hook| hook.name == name).try_for_each(|hook| {
            run(hook, &self.state(status, pid)).map_err(|e| Failure::of(&format!("{name} hook {}", hook.path), &e))
        })
    }

    /// Saves the `poststop` hooks for [`run_poststop`], because the shim has ended when they are due.
    pub fn save_poststop(&self) -> io::Result<()> {
        let due: Vec<_> = self.plan.hooks.iter().filter(|hook| hook.name == POSTSTOP).collect();
        if due.is_empty() {
            return Ok(());
        }
        write_whole(&self.dir.join(POSTSTOP), &serde_json::to_vec(&(due, self.state("stopped", 0)))?)
    }

    /// Returns the container's state in the format of the specification.
    fn state(&self, status: &str, pid: u32) -> Value {
        json!({
            "ociVersion": "1.0.2",
            "id": self.plan.id,
            "status": status,
            "pid": pid,
            "bundle": self.dir.join("bundle"),
            "annotations": self.config.annotations,
        })
    }
}

/// Runs the `poststop` hooks of a container that has ended or could not start, at most once for each start. A failure
/// is only logged, as the specification requires.
pub(crate) fn run_poststop(dir: &StateDir) {
    let path = dir.join(POSTSTOP);
    let take = || -> io::Result<(Vec<PlannedHook>, Value)> {
        let text = fs::read(&path)?;
        fs::remove_file(&path)?;
        Ok(serde_json::from_slice(&text)?)
    };
    match take() {
        Ok((hooks, state)) => {
            let id = state["id"].as_str().unwrap_or_default();
            for hook in &hooks {
                if let Err(error) = run(hook, &state) {
                    tracing::warn!(container.id = id, hook = hook.path, %error, "poststop hook failed");
                }
            }
        }
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        Err(error) => tracing::warn!(file = %path.display(), %error, "cannot read a container's poststop hooks"),
    }
}

fn run(hook: &PlannedHook, state: &Value) -> io::Result<()> {
    let mut command = Command::new(&hook.path);
    if let Some((first, rest)) = hook.args.split_first() {
        command.arg0(first).args(rest);
    }
    command.env_clear().envs(hook.env.iter().filter_map(|variable| variable.split_once('=')));
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::null()).spawn()?;
    match child.stdin.take().map(|mut input| input.write_all(state.to_string().as_bytes())) {
        // A hook does not have to read the state.
        Some(Err(error)) if error.kind() != ErrorKind::BrokenPipe => return Err(error),
        _ => {}
    }
    let named = hook.timeout_seconds.and_then(|seconds| u64::try_from(seconds).ok()).filter(|seconds| *seconds > 0);
    let (timeout, since) = (named.map_or(RUN_MAX, Duration::from_secs), Instant::now());
    while since.elapsed() < timeout {
        match child.try_wait()? {
            Some(status) if status.success() => return Ok(()),
            Some(status) => return Err(io::Error::other(status.to_string())),
            None => sleep(STEP),
        }
    }
    child.kill()?;
    child.wait()?;
    Err(io::Error::other(format!("it did not end within {} s", timeout.as_secs())))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shell(line: &str, timeout_seconds: i64) -> Result<(), String> {
        let hook = PlannedHook {
            name: "prestart".into(),
            path: "/bin/sh".into(),
            args: ["sh", "-c", line].map(str::to_owned).into(),
            env: vec!["WANTED=7".into()],
            timeout_seconds: Some(timeout_seconds),
        };
        run(&hook, &json!(7)).map_err(|error| error.to_string())
    }

    #[test]
    fn a_hook_gets_the_state_and_its_variables() {
        assert_eq!(shell("read state; test $state = $WANTED", 60), Ok(()));
    }

    #[test]
    fn a_hook_that_fails_or_hangs_is_reported() {
        assert_eq!(shell("exit 3", 60), Err("exit status: 3".into()));
        assert_eq!(shell("exec /bin/sleep 600", 1), Err("it did not end within 1 s".into()));
    }
}
