//! Applies the flags of `node update` to a node's spec.

use rswarm_types::spec::{Availability, NodeSpec};
use rswarm_types::validate;

use super::{Problems, choice};
use crate::args::node::Update;
use crate::errors::Result;

/// Applies the flags to a node's spec.
///
/// # Errors
/// Returns all problems with the flags and the resulting spec.
pub fn change_node(args: &Update, spec: &mut NodeSpec) -> Result<()> {
    let mut problems = Problems::default();
    if let Some(availability) = problems.read("--availability", args.availability.as_ref(), choice) {
        spec.availability = availability;
    }
    if args.wait && spec.availability != Availability::Drain {
        problems.add("--wait", "without --availability drain: it waits until a drained node is empty");
    }
    if args.dry_run && spec.availability != Availability::Drain {
        problems.add("--dry-run", "without --availability drain: it shows what a drain would move");
    }
    if let Some(role) = problems.read("--role", args.role.as_ref(), choice) {
        spec.role = role;
    }
    if let Some(control) = problems.read("--control", args.control.as_ref(), choice) {
        spec.control = control;
    }
    for key in &args.label_rm {
        if spec.labels.remove(key).is_none() {
            problems.add("--label-rm", format!("\"{key}\": the node has no such label"));
        }
    }
    spec.labels.extend(problems.labels("--label-add", &args.label_add));
    problems.broken(validate::node_spec(spec));
    problems.finish()
}
