//! Converts `x-rswarm.canary`.

use rswarm_types::parse::canary::{CANARY_KEYS, parse_canary, set_canary_option};
use rswarm_types::spec::Canary;

use crate::report::Report;
use crate::tree::{Entry, Node, Value};

/// Reads the text of `--update-canary`, or a mapping with its keys. `max-errors` is also spelled `max_errors`, like the
/// other keys of compose files.
pub(super) fn canary(path: &str, node: &Node, report: &mut Report<'_>) -> Option<Canary> {
    if let Value::Text(text) = &node.value {
        return report.accept(path, node.place, parse_canary(text)).flatten();
    }
    let mut canary = Canary::default();
    for Entry { key, value, .. } in report.map(path, node, &[&CANARY_KEYS[..], &["max_errors"]].concat()) {
        let (path, key) = (format!("{path}.{key}"), if key == "max_errors" { "max-errors" } else { key.as_str() });
        if CANARY_KEYS.contains(&key)
            && let Some(text) = report.text_or_number(&path, value).flatten()
        {
            report.accept(&path, value.place, set_canary_option(&mut canary, key, &text));
        }
    }
    Some(canary)
}
