//! Image names in a normalised form.

/// Normalised image name.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ImageName {
    /// Short name with a tag: `nginx:latest`, `registry:5000/web:1`.
    pub name: String,
    /// `sha256:…`, if the reference contains a digest.
    pub digest: Option<String>,
}

impl ImageName {
    /// Normalises a reference. It must be valid according to [`crate::validate::image_reference`].
    pub fn of(reference: &str) -> Self {
        let (name, digest) = match reference.split_once('@') {
            Some((name, digest)) => (name, Some(digest.to_owned())),
            None => (reference, None),
        };
        let short = short(name);
        let has_tag = short.rsplit('/').next().is_some_and(|last| last.contains(':'));
        Self { name: if has_tag { short.to_owned() } else { format!("{short}:latest") }, digest }
    }
}

/// Removes the parts of a name that stand for Docker Hub.
fn short(name: &str) -> &str {
    let hub = ["docker.io/", "index.docker.io/"].iter().find_map(|host| name.strip_prefix(host));
    let short = hub.unwrap_or(name);
    short.strip_prefix("library/").filter(|rest| !rest.contains('/')).unwrap_or(short)
}

/// Returns a valid reference in the form in which Docker's client puts it into a service spec.
///
/// This is the short form, with the tag `latest` if the reference has neither a tag nor a digest. Image ids stay as
/// they are.
#[must_use]
pub fn with_tag(reference: &str) -> String {
    let is_id = reference.len() == 64 && reference.bytes().all(|byte| byte.is_ascii_hexdigit());
    match reference.split_once('@') {
        _ if is_id => reference.to_owned(),
        Some((name, digest)) => format!("{}@{digest}", short(name)),
        None => ImageName::of(reference).name,
    }
}

/// Returns an image name in Docker's short form, without `docker.io/`, `library/` and the digest.
pub fn image_name(image: &str) -> String {
    let name = image.split('@').next().unwrap_or(image);
    let name = name.strip_prefix("docker.io/").unwrap_or(name);
    name.strip_prefix("library/").unwrap_or(name).to_owned()
}

/// Returns the image name of a service. As in Docker, it always has a tag, and the default is `latest`.
pub fn service_image(image: &str) -> String {
    let name = image_name(image);
    let has_tag = name.rsplit('/').next().is_some_and(|last| last.contains(':'));
    if has_tag || name.is_empty() { name } else { format!("{name}:latest") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn services_have_a_tag_or_a_digest() {
        let id = "a".repeat(64);
        for (text, expected) in [
            ("nginx", "nginx:latest"),
            ("docker.io/library/nginx", "nginx:latest"),
            ("registry:5000/web", "registry:5000/web:latest"),
            ("nginx:1@sha256:ab", "nginx:1@sha256:ab"),
            ("docker.io/library/nginx@sha256:ab", "nginx@sha256:ab"),
            (&id, &id),
        ] {
            assert_eq!(with_tag(text), expected);
        }
    }

    #[test]
    fn spellings_of_one_image_normalise_to_one_name() {
        for (text, name) in [
            ("nginx", "nginx:latest"),
            ("docker.io/library/nginx:1", "nginx:1"),
            ("index.docker.io/grafana/loki", "grafana/loki:latest"),
            ("registry:5000/web", "registry:5000/web:latest"),
            ("registry:5000/library/web:2", "registry:5000/library/web:2"),
        ] {
            assert_eq!(ImageName::of(text), ImageName { name: name.into(), digest: None }, "{text}");
        }
        let pinned = ImageName::of("web:1@sha256:ab");
        assert_eq!((pinned.name.as_str(), pinned.digest.as_deref()), ("web:1", Some("sha256:ab")));
    }
}
