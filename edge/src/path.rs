//! The form of a path in which routes match it.
//!
//! Servers disagree about escapes and repeated slashes. Routes therefore match the most decoded form, so that no other
//! spelling of `/admin` avoids the login of that route. The task gets the path as the client wrote it.

use std::borrow::Cow;

use percent_encoding::percent_decode_str;

/// Returns the path without escapes and repeated slashes. Returns `None` if it has a segment `.` or `..`, which
/// browsers never send, or a null byte.
pub fn canonical(path: &str) -> Option<Cow<'_, str>> {
    let is_plain = !path.contains(['%', '\\']) && !path.contains("//") && !path.contains("/.");
    if is_plain {
        return Some(Cow::Borrowed(path));
    }
    let mut canonical = String::with_capacity(path.len());
    for c in percent_decode_str(path).decode_utf8_lossy().chars() {
        let c = if c == '\\' { '/' } else { c };
        if c != '/' || !canonical.ends_with('/') {
            canonical.push(c);
        }
    }
    // Java servers ignore everything after a semicolon in a segment.
    let is_dots = |segment: &str| matches!(segment.split(';').next(), Some("." | ".."));
    (!canonical.contains('\0') && !canonical.split('/').any(is_dots)).then_some(Cow::Owned(canonical))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_spellings_of_a_path_match_like_the_path() {
        for path in ["/admin/x", "//admin/x", "/%61dmin/x", "/admin%2Fx", "/%2fadmin//x", "/admin\\x"] {
            assert_eq!(canonical(path).as_deref(), Some("/admin/x"), "{path}");
        }
        assert_eq!(canonical("/.well-known/a..b/...").as_deref(), Some("/.well-known/a..b/..."));
        for path in ["/a/../b", "/a/.", "/a/%2e%2E/b", "/a/..%2fb", "/a/..;/b", "/a\\..\\b", "/a%00"] {
            assert_eq!(canonical(path), None, "{path}");
        }
    }

    proptest::proptest! {
        #[test]
        fn no_accepted_path_leads_upwards(path in "/([/.a;\\\\]|%2e|%2f|%5C|%){0,12}") {
            let parts = canonical(&path).unwrap_or_default();
            assert!(!parts.contains("//") && !parts.split('/').any(|segment| segment == ".."));
        }
    }
}
