//! The stacks to which a role, an allowance or a key applies: one stack, or a pattern such as `pr-*`.

use super::confine::has_prefix;
use crate::validate::{Violation, stack_name};

/// Returns the start of the names that a pattern covers, with its dash. `None` = the scope is one stack.
pub fn start(scope: &str) -> Option<&str> {
    scope.strip_suffix('*').filter(|start| start.ends_with('-'))
}

pub fn is_pattern(scope: &str) -> bool {
    start(scope).is_some()
}

/// Returns whether a scope includes a stack, or all stacks of another pattern.
pub fn covers(scope: &str, stack: &str) -> bool {
    scope == stack || start(scope).is_some_and(|start| stack.starts_with(start))
}

/// Returns whether two scopes have a stack in common.
pub fn meet(one: &str, other: &str) -> bool {
    covers(one, other) || covers(other, one)
}

/// Returns the other scopes that cover this one.
pub fn patterns_over(scope: &str) -> impl Iterator<Item = String> {
    scope.match_indices('-').map(|(at, _)| format!("{}*", &scope[..=at])).filter(move |pattern| pattern != scope)
}

/// Returns whether a stack of the scope could own an object with this name.
pub fn may_own(scope: &str, name: &str) -> bool {
    match start(scope) {
        Some(start) => name.strip_prefix(start).is_some_and(|rest| rest.contains('_')),
        None => has_prefix(name, scope),
    }
}

/// Returns the violation in a scope, if any.
pub fn violation(scope: &str) -> Option<Violation> {
    let is_good = start(scope).is_some_and(|start| stack_name(&format!("{start}x")).is_none());
    match scope.contains('*') {
        true => (!is_good).then(|| Violation::of_value("pattern", scope, "must be a name followed by -*, e.g. 'pr-*'")),
        false => stack_name(scope),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_covers_the_names_after_its_dash() {
        assert!(covers("pr-*", "pr-12") && covers("pr-*", "pr-a-*") && covers("shop", "shop"));
        assert!(!covers("pr-*", "pr") && !covers("pr-*", "prod") && !covers("pr*", "prod") && !covers("pr-1", "pr-12"));
        assert_eq!(Vec::from_iter(patterns_over("pr-a-1")), ["pr-*", "pr-a-*"]);
        assert_eq!(Vec::from_iter(patterns_over("pr-a-*")), ["pr-*"]);
        assert!(may_own("pr-*", "pr-1_db") && !may_own("pr-*", "pr-proxy") && !may_own("pr-1", "pr-12_db"));
    }

    #[test]
    fn a_star_stands_only_after_a_final_dash() {
        for scope in ["*", "-*", "pr*", "*-pr", "pr-*-*", "p*r-*", "pr -*"] {
            assert!(violation(scope).unwrap().to_string().contains("'pr-*'"), "{scope}");
        }
        assert_eq!(["pr-*", "a_b-c-*", "shop"].map(violation), [None, None, None]);
    }
}
