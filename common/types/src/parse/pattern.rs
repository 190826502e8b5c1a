//! Patterns in `--filter name=…`.

use regex::Regex;

/// Returns whether a name matches the pattern of a filter for containers, networks or volumes.
///
/// The pattern is a regular expression that may match any part of the name, as in Docker. An invalid expression is
/// compared as plain text.
#[must_use]
pub fn fits_name(pattern: &str, name: &str) -> bool {
    Regex::new(pattern).map_or_else(|_| name.contains(pattern), |pattern| pattern.is_match(name))
}

/// Returns whether the name of a container matches the pattern. Docker also compares it with a leading slash, `/web`,
/// and older scripts rely on this.
#[must_use]
pub fn fits_container(pattern: &str, name: &str) -> bool {
    fits_name(pattern, name) || fits_name(pattern, &format!("/{name}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_a_regular_expression() {
        for (pattern, fits) in [
            ("web", true),
            ("eb-", true),
            ("^web-1$", true),
            ("^/web-1$", true),
            ("/web", true),
            ("web-[0-9]", true),
            ("^web$", false),
            ("^eb", false),
            ("WEB", false),
            ("web-(", false),
        ] {
            assert_eq!(fits_container(pattern, "web-1"), fits, "{pattern}");
        }
        assert!(fits_name("a(", "a(b") && !fits_name("^/a$", "a"));
    }
}
