//! Runs a command of `post_start` or `pre_stop`.

use rswarm_runtime::{ExecOrder, Runtime};
use rswarm_types::TaskId;
use rswarm_types::access::hide::HOOK_EXITED;
use rswarm_types::parse::format_duration;
use rswarm_types::spec::{HOOK_TIMEOUT, LifecycleHook};

/// Maximum length of a hook's output in an error, in characters.
const OUTPUT_MAX: usize = 200;

pub(super) async fn run(runtime: &Runtime, id: TaskId, pid: u32, hook: &LifecycleHook) -> Result<(), String> {
    let given = |text: &String| Some(text.clone()).filter(|text| !text.is_empty());
    let order = ExecOrder {
        argv: hook.command.clone(),
        env: hook.env.clone(),
        user: given(&hook.user),
        dir: given(&hook.dir),
        is_privileged: hook.is_privileged,
        ..ExecOrder::default()
    };
    let why = match runtime.exec_order(&id.to_string(), order, HOOK_TIMEOUT).await {
        Ok(outcome) => match outcome.code {
            Some(0) => return Ok(()),
            Some(code) => describe_exit(code, &String::from_utf8_lossy(&outcome.output)),
            None => format!("the hook took longer than {}", format_duration(HOOK_TIMEOUT)),
        },
        Err(error) => error.to_string(),
    };
    // The kernel kills a container's other processes before the exit of its first one is known, but after that one has
    // left its namespaces.
    let is_container_gone = std::fs::read_link(format!("/proc/{pid}/ns/mnt")).is_err();
    if is_container_gone { Ok(()) } else { Err(why) }
}

fn describe_exit(code: i32, output: &str) -> String {
    match output.lines().map(str::trim).rfind(|line| !line.is_empty()) {
        Some(line) => format!("{HOOK_EXITED} {code}: {}", String::from_iter(line.chars().take(OUTPUT_MAX))),
        None => format!("{HOOK_EXITED} {code}"),
    }
}
