//! The normal form of a path, which decides the route, the login and every rewrite.
//!
//! Servers disagree about escapes and repeated slashes. Routes therefore match the most decoded form, so that no other
//! spelling of `/admin` avoids the login of that route. Without a rewrite, the task gets the path as the client wrote it.

use std::borrow::Cow;
use std::fmt::Write as _;

/// Returns the path without escapes and repeated slashes. Returns `None` if it has a segment `.` or `..`, which
/// browsers never send, or a null byte.
#[must_use]
pub fn canonical(path: &str) -> Option<Cow<'_, str>> {
    let is_plain = !path.contains(['%', '\\']) && !path.contains("//") && !path.contains("/.");
    if is_plain {
        return Some(Cow::Borrowed(path));
    }
    let canonical = normal(path);
    // Java servers ignore everything after a semicolon in a segment.
    let is_dots = |segment: &str| matches!(segment.split(';').next(), Some("." | ".."));
    (!canonical.contains('\0') && !canonical.split('/').any(is_dots)).then_some(Cow::Owned(canonical))
}

/// Like [`canonical`], but refuses nothing. The path of a route may end in the middle of a segment, as `/.` does.
#[must_use]
pub fn normal(path: &str) -> String {
    String::from_utf8_lossy(&decoded(path).map(|(byte, _)| byte).collect::<Vec<_>>()).into_owned()
}

/// Returns the path without the `;parameters` of its segments.
#[must_use]
pub fn without_parameters(path: &str) -> String {
    path.split('/').map(|segment| segment.split(';').next().unwrap_or_default()).collect::<Vec<_>>().join("/")
}

/// Returns a normal path with the escapes that a request needs.
#[must_use]
pub fn escaped(normal: &str) -> Cow<'_, str> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"/-._~!$&'()*+,;=:@[]".contains(&byte);
    if normal.bytes().all(is_plain) {
        return Cow::Borrowed(normal);
    }
    let mut escaped = String::new();
    for byte in normal.bytes() {
        // Writing to a string cannot fail.
        let _ = if is_plain(byte) { escaped.write_char(byte.into()) } else { write!(escaped, "%{byte:02X}") };
    }
    Cow::Owned(escaped)
}

/// Removes a normal prefix and the slash after it, however the path spells them. The rest keeps its spelling.
#[must_use]
pub fn strip_prefix<'a>(path: &'a str, prefix: &str) -> Option<&'a str> {
    let (mut bytes, mut end) = (decoded(path), 0);
    for wanted in prefix.bytes() {
        end = bytes.next().filter(|(byte, _)| *byte == wanted)?.1;
    }
    let rest = path.get(end..)?;
    rest.get(decoded(rest).next().filter(|(byte, _)| *byte == b'/').map_or(0, |(_, end)| end)..)
}

/// Returns the bytes of the normal form, each with the position in `path` at which its spelling ends.
fn decoded(path: &str) -> impl Iterator<Item = (u8, usize)> {
    let (bytes, mut at, mut last) = (path.as_bytes(), 0, 0);
    let digit = move |at: usize| u8::try_from(char::from(*bytes.get(at)?).to_digit(16)?).ok();
    let all = std::iter::from_fn(move || {
        let byte = *bytes.get(at)?;
        let escape = (byte == b'%').then(|| Some(digit(at + 1)? * 16 + digit(at + 2)?)).flatten();
        at += if escape.is_some() { 3 } else { 1 };
        let byte = escape.unwrap_or(byte);
        Some((if byte == b'\\' { b'/' } else { byte }, at))
    });
    all.filter(move |(byte, _)| std::mem::replace(&mut last, *byte) != b'/' || *byte != b'/')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_spellings_of_a_path_match_like_the_path() {
        for path in ["/admin/x", "//admin/x", "/%61dmin/x", "/admin%2Fx", "/%2fadmin//x", "/admin\\x"] {
            assert_eq!(canonical(path).as_deref(), Some("/admin/x"), "{path}");
            assert_eq!(strip_prefix(path, "/admin").map(|rest| rest.trim_start_matches('/')), Some("x"), "{path}");
        }
        assert_eq!(canonical("/.well-known/a..b/...").as_deref(), Some("/.well-known/a..b/..."));
        for path in ["/a/../b", "/a/.", "/a/%2e%2E/b", "/a/..%2fb", "/a/..;/b", "/a\\..\\b", "/a%00"] {
            assert_eq!(canonical(path), None, "{path}");
        }
        assert_eq!(strip_prefix("/caf%c3%a9/a%2Fb", "/café"), Some("a%2Fb"));
    }

    proptest::proptest! {
        #[test]
        fn no_accepted_path_escapes_to_a_parent_folder(path in "/([/.a;é\\\\]|%2e|%2f|%5C|%25|%){0,12}") {
            let parts = canonical(&path).unwrap_or_default();
            assert!(!parts.contains("//") && !parts.split('/').any(|segment| segment == ".."));
            assert_eq!(normal(&escaped(&parts)), parts);
        }
    }
}
