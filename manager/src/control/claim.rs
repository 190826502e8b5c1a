//! Reads from a call's connection and metadata on whose behalf it is made. Nothing here is checked against the state.

use std::net::IpAddr;

use rswarm_api::caller::{ADDRESS_KEY, AUTHOR_KEY, CLIENT_KEY, LIMIT_KEY, NEEDS_TOKEN, READ_ONLY, TOKEN_KEY};
use rswarm_api::identity::Peer;
use rswarm_types::RequestId;
use rswarm_types::access::audit::AuthorKind;
use tonic::metadata::MetadataMap;
use tonic::{Request, Status};

/// gRPC metadata key of the request id.
const REQUEST_KEY: &str = "rswarm-request";
/// Maximum length of a name that a node gives for its user, in characters.
const NAME_CHARS_MAX: usize = 128;

/// The identity that a call claims for its caller.
#[derive(Clone, Debug)]
pub(super) struct Claim {
    pub peer: Peer,
    pub request: RequestId,
    /// SHA-256 of the token.
    pub token: Option<[u8; 32]>,
    pub needs_token: bool,
    pub is_read_only: bool,
    /// The user that the calling node names.
    pub user: Option<(AuthorKind, String)>,
    pub address: Option<IpAddr>,
    pub client: &'static str,
}

impl Claim {
    pub fn of<T>(request: &Request<T>) -> Result<Self, Status> {
        Self::read(Peer::of(request)?, request.metadata())
    }

    pub fn read(peer: Peer, metadata: &MetadataMap) -> Result<Self, Status> {
        let text = |key: &str| metadata.get(key).and_then(|value| value.to_str().ok());
        let (mut needs_token, mut is_read_only) = (false, false);
        for limit in metadata.get_all(LIMIT_KEY).iter() {
            match limit.to_str() {
                Ok(NEEDS_TOKEN) => needs_token = true,
                Ok(READ_ONLY) => is_read_only = true,
                _ => return Err(Status::permission_denied("this manager does not know the call's limit; upgrade it")),
            }
        }
        Ok(Self {
            peer,
            request: id_in(metadata)?,
            token: token(metadata)?,
            needs_token,
            is_read_only,
            user: user(metadata),
            address: text(ADDRESS_KEY).and_then(|address| address.parse().ok()),
            client: match text(CLIENT_KEY) {
                Some("docker") => "docker",
                Some("dashboard") => "dashboard",
                _ => "rswarm",
            },
        })
    }

    /// Returns whether the caller may have fewer rights than its node.
    pub fn is_limited(&self) -> bool {
        self.token.is_some() || self.needs_token || self.is_read_only
    }
}

/// Returns the hash of the call's token. A token that cannot be read must not count as none, which gives more rights.
fn token(metadata: &MetadataMap) -> Result<Option<[u8; 32]>, Status> {
    let values: Vec<_> = metadata.get_all(TOKEN_KEY).iter().collect();
    let words = match values.as_slice() {
        [] => return Ok(None),
        [value] => value.to_str().ok().and_then(|text| text.split_once(' ')),
        _ => None,
    };
    let Some((_, token)) = words.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer")) else {
        return Err(Status::unauthenticated("a call can have only one authorization, in the form: Bearer TOKEN"));
    };
    let mut hash = [0; 32];
    hash.copy_from_slice(ring::digest::digest(&ring::digest::SHA256, token.trim().as_bytes()).as_ref());
    Ok(Some(hash))
}

fn user(metadata: &MetadataMap) -> Option<(AuthorKind, String)> {
    let bytes = metadata.get_bin(AUTHOR_KEY)?.to_bytes().ok()?;
    let (kind, name) = std::str::from_utf8(&bytes).ok()?.split_once(':')?;
    let kind = match kind {
        "unix" => AuthorKind::Unix,
        "certificate" => AuthorKind::Certificate,
        _ => return None,
    };
    Some((kind, name.chars().filter(|letter| !letter.is_control()).take(NAME_CHARS_MAX).collect()))
}

/// Returns the request id, which makes it safe to repeat a call. Zero: the client sent none.
pub(crate) fn request_id<T>(request: &Request<T>) -> Result<RequestId, Status> {
    id_in(request.metadata())
}

fn id_in(metadata: &MetadataMap) -> Result<RequestId, Status> {
    let Some(value) = metadata.get(REQUEST_KEY) else { return Ok(RequestId::default()) };
    value
        .to_str()
        .ok()
        .and_then(|text| text.parse().ok())
        .ok_or_else(|| Status::invalid_argument("rswarm-request must be a 25-character id"))
}

/// Refuses a call that a node makes for somebody else. The services for nodes trust the certificate alone, and would
/// give that caller all rights of the node.
pub(crate) fn check_own_call(metadata: &MetadataMap) -> Result<(), Status> {
    if metadata.contains_key(TOKEN_KEY) || metadata.contains_key(LIMIT_KEY) {
        return Err(Status::permission_denied("only nodes may make this call, and it takes no access token"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use tonic::Code;
    use tonic::metadata::MetadataValue;

    use super::*;

    fn metadata(pairs: &[(&'static str, &str)]) -> MetadataMap {
        let mut metadata = MetadataMap::new();
        for (key, value) in pairs {
            metadata.append(*key, value.parse().unwrap());
        }
        metadata
    }

    #[test]
    fn an_unreadable_token_or_an_unknown_limit_is_refused_and_never_ignored() {
        let check = |pairs: &[(&'static str, &str)], code: Code| {
            assert_eq!(Claim::read(Peer::Local, &metadata(pairs)).unwrap_err().code(), code, "{pairs:?}");
            assert!(check_own_call(&metadata(pairs)).is_err(), "{pairs:?}");
        };
        check(&[(TOKEN_KEY, "")], Code::Unauthenticated);
        check(&[(TOKEN_KEY, "rswarm_x")], Code::Unauthenticated);
        check(&[(TOKEN_KEY, "Basic eDp5")], Code::Unauthenticated);
        check(&[(TOKEN_KEY, "Bearer a"), (TOKEN_KEY, "Bearer b")], Code::Unauthenticated);
        check(&[(LIMIT_KEY, "")], Code::PermissionDenied);
        check(&[(LIMIT_KEY, NEEDS_TOKEN), (LIMIT_KEY, "newer")], Code::PermissionDenied);
        assert!(check_own_call(&metadata(&[(CLIENT_KEY, "docker")])).is_ok());
    }

    #[test]
    fn a_node_can_name_only_unix_users_and_certificates() {
        let named = |text: &str| {
            let mut metadata = MetadataMap::new();
            metadata.insert_bin(AUTHOR_KEY, MetadataValue::from_bytes(text.as_bytes()));
            user(&metadata)
        };
        assert_eq!(named("unix:jö\nrg"), Some((AuthorKind::Unix, "jörg".into())));
        assert_eq!(named("certificate:ci:2"), Some((AuthorKind::Certificate, "ci:2".into())));
        assert_eq!(named("user:ops"), None);
    }
}
