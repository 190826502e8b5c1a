//! Feature levels: which features a cluster can use while its nodes run different versions.
//!
//! A cluster works at the highest level that all its nodes support. The leader raises the level as soon as every node
//! supports the next one, and never lowers it. Nodes that do not support the current level cannot join.
//!
//! A release works beside the previous one only, whose level is the [`FLOOR`]. Below it, managers only replay their log
//! and raise the level.
//!
//! Everything that a version stores or does differently from the previous release belongs to a new level:
//!
//! - **A new field or command** is declared in [`crate::command::Body::needs_level`]. Until the cluster reaches that
//!   level, managers refuse proposals that use it and name the missing level. Managers also leave such fields out of
//!   their own proposals. The default value of a new field must mean what the previous release did.
//! - **A change in `apply` that gives a different state for the same entry** depends on `State::level()`. Below the new
//!   level, `apply` works as before, because managers of both versions apply the same log.
//! - **A new message between two nodes** is sent only if the receiver's description contains the level. The previous
//!   release closes the session when it receives an unknown message.
//! - **A new level** gets an entry in `VERSIONS`, once per release.

mod needs;
pub mod stored;

use crate::Refusal;
use crate::limits::FEATURE_LEVEL;
use crate::node::Node;

/// First version that supports each level, starting with level 1.
const VERSIONS: [&str; FEATURE_LEVEL as usize] =
    ["0.1.0", "0.2.0", "0.3.0", "0.4.0", "0.5.0", "0.6.0", "0.7.0", "0.8.0"];

/// The previous release's level, and the lowest one at which a cluster works. Managers raise stored data from below it.
pub const FLOOR: u32 = FEATURE_LEVEL - 1;

/// Feature level from which fixed rules keep data with its task, ports narrow and values private.
pub const SAFE_DEFAULTS_LEVEL: u32 = 8;
const _: () = assert!(SAFE_DEFAULTS_LEVEL > FLOOR, "move the constant to `stored`, and delete its other checks");

/// Returns the first version that supports `level`.
#[must_use]
pub fn version_of(level: u32) -> &'static str {
    let place = usize::try_from(level.max(1) - 1).unwrap_or(usize::MAX);
    VERSIONS.get(place).copied().unwrap_or("that the managers run")
}

/// Returns the highest level that this version and all given nodes support.
///
/// Ignores nodes that have never connected. If such a node turns out to be too old, its session is refused.
#[must_use]
pub fn common<'a>(nodes: impl IntoIterator<Item = &'a Node>) -> u32 {
    let known = nodes.into_iter().map(|node| node.description.feature_range.1).filter(|level| *level > 0);
    known.min().unwrap_or(FEATURE_LEVEL).min(FEATURE_LEVEL)
}

/// Returns whether a node has connected before and does not support `level`.
#[must_use]
pub fn is_older(node: &Node, level: u32) -> bool {
    (1..level).contains(&node.description.feature_range.1)
}

/// Describes the nodes that do not support `level`, with their versions, for error messages.
#[must_use]
pub fn older<'a>(level: u32, nodes: impl IntoIterator<Item = &'a Node>) -> Vec<String> {
    nodes.into_iter().filter(|node| is_older(node, level)).map(runs).collect()
}

/// Returns a refusal if one of the nodes does not support `level`.
#[must_use]
pub fn lacking<'a>(level: u32, nodes: impl IntoIterator<Item = &'a Node>) -> Option<Refusal> {
    let old = older(level, nodes);
    (!old.is_empty()).then(|| {
        Refusal::Unsupported(format!(
            "this needs version {} on every node (feature level {level}), but {}\n       \
             upgrade these nodes, or remove them if they no longer exist: rswarm node rm",
            version_of(level),
            old.join(", "),
        ))
    })
}

fn runs(node: &Node) -> String {
    let description = &node.description;
    format!(
        "{} runs {} (feature level {})",
        node.display_name(),
        description.engine_version,
        description.feature_range.1
    )
}

/// Checks whether a node that supports levels up to `known` can join a cluster at `level`.
///
/// # Errors
/// Returns [`Refusal::Unsupported`] if the node is too old.
pub fn admit(known: u32, level: u32) -> Result<(), Refusal> {
    if known >= level {
        return Ok(());
    }
    Err(Refusal::Unsupported(format!(
        "this cluster uses feature level {level}, but this node's daemon only supports level {known}\n       \
         install rswarm {} or newer on this node, and start the daemon without --feature-level",
        version_of(level),
    )))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::NodeDescription;

    fn node(hostname: &str, engine_version: &str, level: u32) -> Node {
        let description = NodeDescription {
            hostname: hostname.into(),
            engine_version: engine_version.into(),
            feature_range: (level.min(1), level),
            ..NodeDescription::default()
        };
        Node { description, ..Node::default() }
    }

    #[test]
    fn the_oldest_node_decides_and_is_named() {
        let (old, new, unseen) = (node("m2", "0.1.0", 1), node("m1", "0.2.0", 2), node("", "", 0));
        assert_eq!(common([&new, &old, &unseen]), 1);
        assert_eq!(common([&new, &unseen]), 2);
        assert_eq!(common([&node("m4", "9.0.0", 9)]), FEATURE_LEVEL, "not above what this build knows");
        assert_eq!(lacking(2, [&new, &unseen]), None);
        let text = lacking(2, [&new, &old]).expect("one is too old").to_string();
        assert!(
            text.starts_with("this needs version 0.2.0 on every node (feature level 2), but m2 runs 0.1.0"),
            "{text}"
        );
    }

    #[test]
    fn a_node_that_is_too_old_is_told_what_to_install() {
        assert_eq!(admit(2, 2), Ok(()));
        let text = admit(1, 2).expect_err("too old").to_string();
        assert!(text.contains("install rswarm 0.2.0 or newer"), "{text}");
    }
}
