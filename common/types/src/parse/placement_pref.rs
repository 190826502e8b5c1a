//! Values of `--placement-pref`.

use super::ParseError;
use crate::constraint::Spread;
use crate::spec::SpreadPreference;

const ALLOWED: &str = "spread=KEY with KEY one of node.id, node.hostname, node.ip, node.role, node.platform.os, \
                       node.platform.arch, node.site, node.labels.NAME, engine.labels.NAME";

/// Parses `spread=DESCRIPTOR`.
///
/// # Errors
/// Returns an error if the strategy is not `spread`, or if constraints do not know the descriptor.
pub fn parse_placement_pref(text: &str) -> Result<SpreadPreference, ParseError> {
    match text.split_once('=') {
        Some((strategy, descriptor)) if strategy.trim() == "spread" => {
            let descriptor = descriptor.trim();
            match check_spread(descriptor) {
                Some(problem) => Err(ParseError::new(text, problem, ALLOWED)),
                None => Ok(SpreadPreference { descriptor: descriptor.into() }),
            }
        }
        Some((strategy, _)) => Err(ParseError::new(text, format!("unknown strategy \"{strategy}\""), ALLOWED)),
        None => Err(ParseError::new(text, "no \"=\"", ALLOWED)),
    }
}

/// Returns the problem with a descriptor, if any.
pub fn check_spread(descriptor: &str) -> Option<String> {
    Spread::parse(descriptor).err()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spread_accepts_the_keys_of_constraints() {
        for descriptor in ["node.labels.zone", "engine.labels.disk", "node.id", "node.hostname", "node.role"] {
            let preference = parse_placement_pref(&format!("spread={descriptor}")).unwrap();
            assert_eq!(preference.descriptor, descriptor);
        }
        for (text, problem) in [
            ("node.labels.zone", "no \"=\""),
            ("binpack=node.labels.zone", "unknown strategy \"binpack\""),
            ("spread=node.colour", "unknown key \"node.colour\""),
            ("spread=node.labels.", "unknown key \"node.labels.\""),
        ] {
            assert_eq!(parse_placement_pref(text).unwrap_err().problem, problem, "{text}");
        }
    }
}
