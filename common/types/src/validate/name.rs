//! Validation of names and image references.

use super::Violation;
use crate::limits::{NAME_LENGTH_MAX, NODE_HOSTNAME_MAX};

/// Returns the violation in the name of a service, stack or network, if any.
///
/// As in Swarm, the name must be a DNS label, and may also contain underscores.
pub(super) fn check_name(field: &str, name: &str) -> Option<Violation> {
    let bytes = name.as_bytes();
    let is_word = |b: Option<&u8>| b.is_some_and(u8::is_ascii_alphanumeric);
    let is_good = is_word(bytes.first())
        && is_word(bytes.last())
        && bytes.iter().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_'));
    (!is_good || bytes.len() > NAME_LENGTH_MAX).then(|| {
        let rule = "letters, digits, \"-\" and \"_\", starting and ending with a letter or digit";
        Violation::of_value(field, name, format!("must be 1-{NAME_LENGTH_MAX} {rule}"))
    })
}

/// Returns the violation in the name of a stack, if any.
pub fn stack_name(name: &str) -> Option<Violation> {
    check_name("stack name", name)
}

/// Returns the violation in the host name of a node, if any. A host may have no name.
///
/// Users complete and paste these names in shells, so they must not contain characters that a shell interprets.
pub fn node_hostname(name: &str) -> Option<Violation> {
    let is_plain = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_' | b'.');
    let is_good = name.len() <= NODE_HOSTNAME_MAX && !name.starts_with('-') && name.bytes().all(is_plain);
    (!is_good).then(|| {
        let rule = "letters, digits, \"-\", \"_\" and \".\", not starting with \"-\"";
        Violation::of_value("hostname", name, format!("must be at most {NODE_HOSTNAME_MAX} {rule}"))
    })
}

/// Returns the violation in an image reference, if any. The format is `[HOST[:PORT]/]PATH[:TAG][@DIGEST]`.
pub fn image_reference(text: &str) -> Option<Violation> {
    match text {
        "" => Some(Violation { field: "image".into(), message: "no image; specify one, e.g. nginx:1.27".into() }),
        _ => image_problem(text).map(|problem| Violation::of_value("image", text, problem)),
    }
}

fn image_problem(text: &str) -> Option<String> {
    if let Some((scheme, name)) = text.split_once("://") {
        return Some(format!("an image name has no \"{scheme}://\"; use {name}"));
    }
    let (rest, digest) = match text.split_once('@') {
        Some((rest, digest)) => (rest, Some(digest)),
        None => (text, None),
    };
    let (name, tag) = match rest.rsplit_once(':') {
        Some((name, tag)) if !tag.contains('/') => (name, Some(tag)),
        _ => (rest, None),
    };
    let problem = |what: &str, value: &str, rule: &str| Some(format!("{what} is \"{value}\"; {rule}"));
    if let Some(digest) = digest.filter(|d| !is_digest(d)) {
        return problem("digest", digest, "must be sha256: with 64 lower-case hex digits");
    }
    if let Some(tag) = tag.filter(|t| !is_tag(t)) {
        return problem(
            "tag",
            tag,
            "must be 1-128 letters, digits, \"_\", \".\" and \"-\", not starting with \".\" or \"-\"",
        );
    }
    let (host, path) = match name.split_once('/') {
        Some((host, path))
            if host.contains(['.', ':']) || host == "localhost" || host.contains(|c: char| c.is_ascii_uppercase()) =>
        {
            (Some(host), path)
        }
        _ => (None, name),
    };
    if let Some(host) = host.filter(|h| !is_host(h)) {
        return problem("registry", host, "must be HOST[:PORT]");
    }
    if name.len() > 255 {
        return problem("name", name, "must be at most 255 characters");
    }
    if path.bytes().any(|b| b.is_ascii_uppercase()) {
        // Docker's message for this error.
        return Some("the repository name must be lower case".into());
    }
    match path.split('/').find(|part| !is_component(part)) {
        Some(part) => problem(
            "name",
            part,
            "must consist of lower-case letters and digits, separated by \".\", \"_\", \"__\" or one or more \"-\"",
        ),
        None => None,
    }
}

fn is_digest(digest: &str) -> bool {
    let is_hex = |text: &str| text.bytes().all(|b| b.is_ascii_digit() || (b'a'..=b'f').contains(&b));
    match digest.split_once(':') {
        Some(("sha256", hex)) => hex.len() == 64 && is_hex(hex),
        Some(("sha512", hex)) => hex.len() == 128 && is_hex(hex),
        _ => false,
    }
}

fn is_tag(tag: &str) -> bool {
    (1..=128).contains(&tag.len())
        && !tag.starts_with(['.', '-'])
        && tag.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'_' | b'.' | b'-'))
}

fn is_host(host: &str) -> bool {
    let (name, port) = match host.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        Some((address, rest)) => {
            let is_address = address.parse::<std::net::Ipv6Addr>().is_ok();
            return is_address && (rest.is_empty() || rest.strip_prefix(':').is_some_and(is_port));
        }
        None => host.split_once(':').map_or((host, None), |(name, port)| (name, Some(port))),
    };
    let is_label = |label: &str| {
        !label.is_empty()
            && !label.starts_with('-')
            && !label.ends_with('-')
            && label.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-' || b == b'_')
    };
    name.split('.').all(is_label) && port.is_none_or(is_port)
}

fn is_port(text: &str) -> bool {
    text.parse::<u16>().is_ok_and(|p| p > 0)
}

/// Returns whether the text is a component of an image name: groups of `[a-z0-9]+`, separated by `.`, `_`, `__` or one
/// or more `-`.
fn is_component(part: &str) -> bool {
    let is_word = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit();
    let bytes = part.as_bytes();
    let ends_well = bytes.first().is_some_and(|b| is_word(*b)) && bytes.last().is_some_and(|b| is_word(*b));
    ends_well
        && part
            .split(|c: char| c.is_ascii_lowercase() || c.is_ascii_digit())
            .all(|gap| matches!(gap, "" | "." | "_" | "__") || gap.bytes().all(|b| b == b'-'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_dns_labels_with_underscores() {
        for name in ["a", "web", "my-stack_web1", "A9", &"x".repeat(63)] {
            assert_eq!(check_name("name", name), None, "{name}");
        }
        for name in ["", "-a", "a-", "_a", "a.b", "a b", "ä", &"x".repeat(64)] {
            assert!(check_name("name", name).is_some(), "{name}");
        }
        assert_eq!(
            stack_name("a.b").unwrap().to_string(),
            "invalid stack name \"a.b\": must be 1-63 letters, digits, \"-\" and \"_\", starting and ending with a letter or digit"
        );
    }

    #[test]
    fn host_names_are_safe_to_type_in_a_shell() {
        for name in ["", "n3", "ip-10-0-0-1.eu.example.com", "my_host", "A.1", &"x".repeat(64)] {
            assert_eq!(node_hostname(name), None, "{name}");
        }
        for name in ["n3$(reboot)", "n3`x`", "n3;x", "a b", "a\nb", "a\x1b[2J", "-rf", "a/b", "ä", "*", &"x".repeat(65)]
        {
            assert!(node_hostname(name).is_some(), "{name}");
        }
    }

    #[test]
    fn image_references_have_dockers_shape() {
        let digest = format!("nginx@sha256:{}", "a".repeat(64));
        for image in [
            "nginx",
            "nginx:1.27",
            "library/nginx",
            "a/b/c/d:x",
            "registry.example.com:5000/team/app:v1.0-rc_2",
            "localhost/app",
            "localhost:5000/app",
            "[::1]:5000/app",
            "127.0.0.1:5000/web-counter",
            "a__b/c--d.e",
            &digest,
        ] {
            assert_eq!(image_reference(image), None, "{image}");
        }
        for (image, word) in [
            ("", "no image"),
            ("Nginx", "\"Nginx\": the repository name must be lower case"),
            ("a/Web:1", "must be lower case"),
            ("nginx:", "tag is \"\""),
            ("nginx:-x", "tag is \"-x\""),
            ("a//b", "name is \"\""),
            ("a..b", "name is \"a..b\""),
            ("host.:x/b", "registry is \"host.:x\""),
            ("host.io:99999/b", "registry is \"host.io:99999\""),
            ("nginx@sha256:abc", "digest is \"sha256:abc\""),
            ("ng inx", "name is \"ng inx\""),
            ("-a", "name is \"-a\""),
        ] {
            let problem = image_reference(image).map(|violation| violation.to_string()).unwrap_or_default();
            assert!(problem.contains(word), "{image}: {problem}");
        }
    }
}
