//! Converts `post_start` and `pre_stop`.

use rswarm_types::spec::{HookPoint, LifecycleHook};

use crate::convert::Context;
use crate::convert::container::words;
use crate::report::{Pair, Report};
use crate::tree::{Entry, Node, Value};

const KEYS: [&str; 5] = ["command", "environment", "privileged", "user", "working_dir"];

pub fn hooks(context: &Context<'_>, service: &Entry, report: &mut Report<'_>) -> Vec<LifecycleHook> {
    let mut all = Vec::new();
    for point in [HookPoint::PostStart, HookPoint::PreStop] {
        let Some(node) = service.value.get(&point.to_string()).filter(|node| node.value != Value::Null) else {
            continue;
        };
        let path = format!("services.{}.{point}", service.key);
        for item in report.list(&path, node) {
            all.push(LifecycleHook { point, ..hook(context, &path, item, report) });
        }
    }
    all
}

fn hook(context: &Context<'_>, path: &str, node: &Node, report: &mut Report<'_>) -> LifecycleHook {
    let mut hook = LifecycleHook::default();
    // A variable without a value gets the caller's, as in the service's own `environment`.
    let variable = |Pair { key, value, .. }| Some(format!("{key}={}", value.as_ref().or(context.env.get(&key))?));
    for Entry { key, value, .. } in report.map(path, node, &KEYS) {
        let path = format!("{path}.{key}");
        match key.as_str() {
            "command" => hook.command = words(&path, value, report),
            "environment" => hook.env = report.pairs(&path, value).into_iter().filter_map(variable).collect(),
            "privileged" => hook.is_privileged = report.boolean(&path, value).unwrap_or_default(),
            "user" => hook.user = report.text(&path, value).unwrap_or_default(),
            "working_dir" => hook.dir = report.text(&path, value).unwrap_or_default(),
            _ => {}
        }
    }
    hook
}
