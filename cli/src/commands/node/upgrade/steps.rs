//! The upgrade steps of the changelog, as text for a terminal.

use super::release;

const CHANGELOG: &str = include_str!("../../../../../CHANGELOG.md");

/// Returns the steps of all releases after `version`, oldest first.
pub fn since(version: &str) -> String {
    let later = CHANGELOG.split("\n## ").skip(1).take_while(|section| release(section) > release(version));
    let steps = later.filter_map(|section| {
        let steps = section.split_once("\n### Upgrade steps\n")?.1.split("\n### ").next()?;
        Some(format!(
            "Upgrade steps for {}:\n\n{}\n\n",
            section.split_whitespace().next()?,
            without_links(steps.trim())
        ))
    });
    Vec::from_iter(steps).into_iter().rev().collect()
}

/// Keeps only the words of Markdown's links.
fn without_links(text: &str) -> String {
    let (mut plain, mut rest) = (String::new(), text);
    while let Some((before, target)) = rest.split_once("](") {
        let (start, words) = before.rsplit_once('[').unwrap_or((before, ""));
        plain.extend([start, words]);
        rest = target.split_once(')').map_or("", |(_, after)| after);
    }
    plain + rest
}

#[cfg(test)]
mod tests {
    use rswarm_types::level::version_of;
    use rswarm_types::limits::FEATURE_LEVEL;

    use super::*;

    #[test]
    fn a_jump_prints_the_steps_of_every_later_release_in_order() {
        for level in 1..FEATURE_LEVEL {
            let text = since(version_of(level));
            let printed = text.lines().filter_map(|line| line.strip_prefix("Upgrade steps for ")?.strip_suffix(':'));
            assert_eq!(Vec::from_iter(printed), Vec::from_iter((level + 1..=FEATURE_LEVEL).map(version_of)));
            assert!(!text.contains("](") && !text.contains("\n#"), "{text}");
        }
        assert_eq!(without_links("on `[::]`, read [this](a.md#b) (or not)"), "on `[::]`, read this (or not)");
    }
}
