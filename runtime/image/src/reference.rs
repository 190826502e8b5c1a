//! Parses image names of the form `[HOST[:PORT]/]PATH[:TAG][@sha256:…]` by Docker's rules.

use std::fmt;

use crate::digest::{Digest, DigestError};

const DOCKER_HUB: &str = "docker.io";
const OFFICIAL: &str = "library/";
const DEFAULT_TAG: &str = "latest";
/// Maximum length of host and path together in bytes, as in Docker.
const NAME_MAX: usize = 255;
/// Maximum length of a tag in bytes, as in the registry specification.
const TAG_MAX: usize = 128;

/// A complete image name with a tag, a digest or both.
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub struct Reference {
    registry: String,
    repository: String,
    tag: Option<String>,
    digest: Option<Digest>,
}

/// The text is not a valid image name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid image reference \"{text}\": {problem}")]
pub struct ReferenceError {
    /// The invalid name.
    pub text: String,
    /// The rule that the name breaks.
    pub problem: ReferenceProblem,
}

/// A rule for image names.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReferenceProblem {
    /// The name is empty.
    #[error("it is empty; use a name such as nginx:1.27")]
    Empty,
    /// Host and path together are too long.
    #[error("the name has {0} bytes, but the maximum is {NAME_MAX}")]
    TooLong(usize),
    /// The path contains upper-case letters.
    #[error("the repository name must be lower case")]
    UpperCase,
    /// A component of the path is not valid.
    #[error("\"{0}\" is not a valid repository name: use a-z and 0-9, separated by one of . _ __ -")]
    Path(String),
    /// The part before the first slash is not a valid host.
    #[error("\"{0}\" is not a valid registry: use HOST[:PORT] or [IPV6][:PORT]")]
    Registry(String),
    /// The tag is not valid.
    #[error("\"{0}\" is not a valid tag: use up to {TAG_MAX} of A-Z a-z 0-9 _ . -, not starting with . or -")]
    Tag(String),
    /// The digest is not valid.
    #[error(transparent)]
    Digest(#[from] DigestError),
    /// The name consists of 64 hex digits, which would look like an id.
    #[error("64 hex digits are an image id, not a name")]
    LooksLikeId,
}

impl Reference {
    /// Parses an image name as Docker does: the default registry is `docker.io`, single words there belong to
    /// `library/`, and the default tag is `latest`, unless there is a digest.
    ///
    /// # Errors
    ///
    /// Returns the rule that the name breaks.
    pub fn parse(text: &str) -> Result<Self, ReferenceError> {
        Self::read(text).map_err(|problem| ReferenceError { text: text.chars().take(300).collect(), problem })
    }

    fn read(text: &str) -> Result<Self, ReferenceProblem> {
        if text.is_empty() {
            return Err(ReferenceProblem::Empty);
        }
        if Digest::from_hex(text).is_some() {
            return Err(ReferenceProblem::LooksLikeId);
        }
        let (rest, digest) = match text.split_once('@') {
            Some((rest, digest)) => (rest, Some(digest.parse::<Digest>()?)),
            None => (text, None),
        };
        let (name, tag) = match rest.rsplit_once(':') {
            Some((name, tag)) if !tag.contains('/') && !tag.ends_with(']') => (name, Some(tag)),
            _ => (rest, None),
        };
        if let Some(tag) = tag
            && !is_tag(tag)
        {
            return Err(ReferenceProblem::Tag(tag.to_owned()));
        }
        let (registry, path) = match name.split_once('/') {
            Some((host, path)) if is_host_like(host) => (host, path),
            _ => (DOCKER_HUB, name),
        };
        if !is_registry(registry) {
            return Err(ReferenceProblem::Registry(registry.to_owned()));
        }
        let registry = if registry == "index.docker.io" { DOCKER_HUB } else { registry };
        if path.is_empty() {
            return Err(ReferenceProblem::Empty);
        }
        if path.bytes().any(|byte| byte.is_ascii_uppercase()) {
            return Err(ReferenceProblem::UpperCase);
        }
        if let Some(part) = path.split('/').find(|part| !is_path_component(part)) {
            return Err(ReferenceProblem::Path(part.to_owned()));
        }
        let repository =
            if registry == DOCKER_HUB && !path.contains('/') { format!("{OFFICIAL}{path}") } else { path.to_owned() };
        let length = registry.len() + 1 + repository.len();
        if length > NAME_MAX {
            return Err(ReferenceProblem::TooLong(length));
        }
        let tag = match (tag, digest) {
            (Some(tag), _) => Some(tag.to_owned()),
            (None, None) => Some(DEFAULT_TAG.to_owned()),
            (None, Some(_)) => None,
        };
        Ok(Self { registry: registry.to_owned(), repository, tag, digest })
    }

    /// Returns the registry, e.g. `docker.io` or `10.0.0.1:5000`.
    #[must_use]
    pub fn registry(&self) -> &str {
        &self.registry
    }

    /// Returns the path in the registry, e.g. `library/nginx`.
    #[must_use]
    pub fn repository(&self) -> &str {
        &self.repository
    }

    /// Returns the tag, which is only missing if there is a digest.
    #[must_use]
    pub fn tag(&self) -> Option<&str> {
        self.tag.as_deref()
    }

    /// Returns the digest, if the name has one.
    #[must_use]
    pub fn digest(&self) -> Option<Digest> {
        self.digest
    }

    /// Returns the registry and the path, e.g. `docker.io/library/nginx`.
    #[must_use]
    pub fn name(&self) -> String {
        format!("{}/{}", self.registry, self.repository)
    }

    /// Returns the complete name with the tag, e.g. `docker.io/library/nginx:latest`.
    #[must_use]
    pub fn tagged_name(&self) -> Option<String> {
        self.tag.as_ref().map(|tag| format!("{}:{tag}", self.name()))
    }

    /// Returns the complete name with a digest, e.g. `docker.io/library/nginx@sha256:…`.
    #[must_use]
    pub fn digested_name(&self, digest: Digest) -> String {
        format!("{}@{digest}", self.name())
    }

    /// Returns this name with a digest.
    #[must_use]
    pub fn with_digest(&self, digest: Digest) -> Self {
        Self { digest: Some(digest), ..self.clone() }
    }

    /// Returns the short form for users, e.g. `nginx:latest`, `nginx:1.27@sha256:…` or `host:5000/app:v1`.
    #[must_use]
    pub fn familiar(&self) -> String {
        let mut text = familiar_name(&self.name()).to_owned();
        if let Some(tag) = &self.tag {
            text.push(':');
            text.push_str(tag);
        }
        if let Some(digest) = &self.digest {
            text.push('@');
            text.push_str(&digest.to_string());
        }
        text
    }
}

impl fmt::Display for Reference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.familiar())
    }
}

/// Removes the default registry and `library/` from a complete name, with or without a tag or digest.
pub(crate) fn familiar_name(full: &str) -> &str {
    match full.strip_prefix("docker.io/") {
        Some(path) => path.strip_prefix(OFFICIAL).filter(|rest| !rest.contains('/')).unwrap_or(path),
        None => full,
    }
}

/// Removes the tag or the digest from a complete name.
pub(crate) fn repository_of(name: &str) -> &str {
    match name.split_once('@') {
        Some((repository, _)) => repository,
        None => name.rsplit_once(':').map_or(name, |(repository, _)| repository),
    }
}

fn is_host_like(text: &str) -> bool {
    text.contains(['.', ':']) || text == "localhost" || text.bytes().any(|byte| byte.is_ascii_uppercase())
}

/// Returns whether a string has the form `HOST[:PORT]` or `[IPV6][:PORT]`.
pub(crate) fn is_registry(text: &str) -> bool {
    let (host, port) = split_port(text);
    if let Some(port) = port
        && (port.starts_with('+') || port.parse::<u16>().map_or(true, |port| port == 0))
    {
        return false;
    }
    if let Some(address) = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
        return address.parse::<std::net::Ipv6Addr>().is_ok();
    }
    !host.is_empty()
        && host.split('.').all(|label| {
            !label.is_empty()
                && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
                && !label.starts_with('-')
                && !label.ends_with('-')
        })
}

/// Splits `HOST:PORT`. The brackets of an IPv6 address stay.
pub(crate) fn split_port(text: &str) -> (&str, Option<&str>) {
    match text.rsplit_once(':') {
        Some((host, port)) if !port.ends_with(']') => (host, Some(port)),
        _ => (text, None),
    }
}

fn is_tag(text: &str) -> bool {
    !text.is_empty()
        && text.len() <= TAG_MAX
        && !text.starts_with(['.', '-'])
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'.' | b'-'))
}

/// Matches `[a-z0-9]+((\.|_|__|-+)[a-z0-9]+)*`.
fn is_path_component(text: &str) -> bool {
    let is_word = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
    let bytes = text.as_bytes();
    let (Some(first), Some(last)) = (bytes.first(), bytes.last()) else { return false };
    is_word(*first)
        && is_word(*last)
        && bytes.split(|byte| is_word(*byte)).all(|separator| {
            matches!(separator, b"" | b"." | b"_" | b"__") || separator.iter().all(|byte| *byte == b'-')
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(text: &str, registry: &str, repository: &str, tag: Option<&str>, familiar: &str) {
        let reference = Reference::parse(text).expect(text);
        assert_eq!(reference.registry(), registry, "{text}");
        assert_eq!(reference.repository(), repository, "{text}");
        assert_eq!(reference.tag(), tag, "{text}");
        assert_eq!(reference.familiar(), familiar, "{text}");
        assert_eq!(Reference::parse(familiar), Ok(reference), "{text}");
    }

    #[test]
    fn names_are_completed_as_docker_does() {
        check("nginx", "docker.io", "library/nginx", Some("latest"), "nginx:latest");
        check("nginx:1.27-alpine", "docker.io", "library/nginx", Some("1.27-alpine"), "nginx:1.27-alpine");
        check("grafana/loki", "docker.io", "grafana/loki", Some("latest"), "grafana/loki:latest");
        check("docker.io/nginx", "docker.io", "library/nginx", Some("latest"), "nginx:latest");
        check("index.docker.io/library/nginx", "docker.io", "library/nginx", Some("latest"), "nginx:latest");
        check("docker.io/library/a/b", "docker.io", "library/a/b", Some("latest"), "library/a/b:latest");
        check("localhost/app", "localhost", "app", Some("latest"), "localhost/app:latest");
        check("localhost:5000/app:v1", "localhost:5000", "app", Some("v1"), "localhost:5000/app:v1");
        check("10.0.0.1:5000/a/b/c", "10.0.0.1:5000", "a/b/c", Some("latest"), "10.0.0.1:5000/a/b/c:latest");
        check("[fd00::1]:5000/app", "[fd00::1]:5000", "app", Some("latest"), "[fd00::1]:5000/app:latest");
        check("[::1]/app", "[::1]", "app", Some("latest"), "[::1]/app:latest");
        check(
            "ghcr.io/Org/app".to_lowercase().as_str(),
            "ghcr.io",
            "org/app",
            Some("latest"),
            "ghcr.io/org/app:latest",
        );
        check("f/a__b.c-d---e", "docker.io", "f/a__b.c-d---e", Some("latest"), "f/a__b.c-d---e:latest");
        check("UPPER/app", "UPPER", "app", Some("latest"), "UPPER/app:latest");
        check("app:5000", "docker.io", "library/app", Some("5000"), "app:5000");
    }

    #[test]
    fn a_digest_replaces_the_default_tag_and_keeps_a_given_one() {
        let digest = Digest::of(b"x");
        let pinned = format!("nginx@{digest}");
        check(&pinned, "docker.io", "library/nginx", None, &pinned);
        let both = format!("nginx:1.27@{digest}");
        check(&both, "docker.io", "library/nginx", Some("1.27"), &both);
        assert_eq!(Reference::parse(&both).expect("parsed").digest(), Some(digest));
    }

    #[test]
    fn bad_references_are_refused_with_the_rule_they_break() {
        let id = "a".repeat(64);
        let long = format!("a/{}", "b".repeat(260));
        let long_tag = format!("a:{}", "b".repeat(129));
        for (text, expected) in [
            ("", "it is empty"),
            ("Nginx", "lower case"),
            ("a/B", "lower case"),
            ("-a", "\"-a\" is not a valid repository name"),
            ("a-", "\"a-\" is not a valid repository name"),
            ("a___b", "is not a valid repository name"),
            ("d/a..b/c", "is not a valid repository name"),
            ("../etc/passwd", "is not a valid registry"),
            ("host:5000/../../etc", "\"..\" is not a valid repository name"),
            ("a//b", "\"\" is not a valid repository name"),
            ("host.example/", "it is empty"),
            ("a:b:c", "is not a valid repository name"),
            ("a:", "\"\" is not a valid tag"),
            ("a:.b", "is not a valid tag"),
            ("a:b c", "is not a valid tag"),
            ("a b", "is not a valid repository name"),
            ("host:99999/a", "\"host:99999\" is not a valid registry"),
            ("host:0/a", "is not a valid registry"),
            ("host:+80/a", "is not a valid registry"),
            ("ho_st.x:80/a", "is not a valid registry"),
            ("[fd00::zz]/a", "is not a valid registry"),
            ("a@sha256:123", "invalid digest"),
            ("a@md5:123", "invalid digest"),
            ("http://host/a", "is not a valid registry"),
            ("a\u{e9}", "is not a valid repository name"),
            (&id, "64 hex digits"),
            (&long, "the maximum is 255"),
            (&long_tag, "is not a valid tag"),
        ] {
            let error = Reference::parse(text).expect_err(text).to_string();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }
}
