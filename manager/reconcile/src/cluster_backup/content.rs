//! The images in a backup of the cluster, and the encryption of its state.
//!
//! restic reads and writes files. The state is encrypted in them, because a manager's disk has no plain secrets.

use std::collections::BTreeSet;

use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::hmac;
use rswarm_store::State;
use rswarm_types::NodeId;
use rswarm_types::parse::ImageName;
use rswarm_types::sort::CollectExt;

use crate::images::names::Holdings;

/// An image that a service needs and no registry has.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LocalImage {
    /// The name means this image now. This field comes first, so that these images get their names last.
    pub is_newest: bool,
    /// Short name with a tag.
    pub name: String,
    /// Digest of the manifest.
    pub digest: String,
}

/// Returns the images that no registry has, of all services, their rollbacks, the stacks that are down, and the backup
/// targets.
pub fn local_images(state: &State) -> BTreeSet<LocalImage> {
    let services = state.services().filter(|service| !service.removing);
    let specs = services.flat_map(|service| service.previous.iter().chain([&service.spec]));
    let restic = state.backup_targets().map(|target| &target.image).filter(|image| !image.is_empty());
    // A stack that is down starts on its restored data with the images that have written it.
    let last_deploys = state.stacks().filter_map(|stack| state.deploys_of(&stack.name).pop());
    let specs = specs.chain(last_deploys.flat_map(|deploy| deploy.specs()));
    let of_data = state.all_service_data().filter(|data| !data.stack.is_empty() && !data.image.is_empty());
    let references: BTreeSet<&String> = specs
        .flat_map(|spec| spec.task.container.images())
        .chain(of_data.map(|data| &data.image))
        .chain(restic)
        .collect_tree();
    let holdings = Holdings::listed(state);
    let local = |reference: &String| {
        let ImageName { name, digest } = ImageName::of(reference);
        let newest = holdings.newest(&ImageName { name: name.clone(), digest: None }, NodeId::default());
        let newest = newest.filter(|newest| newest.naming.is_local).map(|newest| newest.image.digest.clone());
        let digest = digest.or_else(|| newest.clone())?;
        let is_newest = newest.as_ref() == Some(&digest);
        let is_local = is_newest || !holdings.with(&digest, true).is_empty();
        is_local.then_some(LocalImage { is_newest, name, digest })
    };
    references.into_iter().filter_map(local).collect()
}

fn key(recovery_key: &[u8]) -> Option<LessSafeKey> {
    // No repository has this name, so no password is this key.
    let bytes = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, recovery_key), b"/cluster/state");
    UnboundKey::new(&CHACHA20_POLY1305, bytes.as_ref()).ok().map(LessSafeKey::new)
}

/// Encrypts a state. `random` must be a new random number. Returns `None` if the state is too large.
pub fn seal(recovery_key: &[u8], random: u128, mut state: Vec<u8>) -> Option<Vec<u8>> {
    let nonce: [u8; NONCE_LEN] = *random.to_le_bytes().first_chunk()?;
    key(recovery_key)?.seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::empty(), &mut state).ok()?;
    state.extend(nonce);
    Some(state)
}

/// Decrypts what [`seal`] has returned. Returns `None` if it is damaged or the key is wrong.
pub fn unseal(recovery_key: &[u8], mut sealed: Vec<u8>) -> Option<Vec<u8>> {
    let nonce = sealed.split_off(sealed.len().checked_sub(NONCE_LEN)?);
    let nonce = Nonce::try_assume_unique_for_key(&nonce).ok()?;
    let length = key(recovery_key)?.open_in_place(nonce, Aad::empty(), &mut sealed).ok()?.len();
    sealed.truncate(length);
    Some(sealed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::harness::{Lab, replicated};
    use crate::harness::{hold, image};

    #[test]
    fn a_sealed_state_needs_its_key_and_all_its_bytes() {
        let sealed = seal(b"key", 7, b"a secret".to_vec()).unwrap();
        assert!(!sealed.windows(6).any(|part| part == b"secret"));
        assert_eq!(unseal(b"key", sealed.clone()).unwrap(), b"a secret");
        assert_eq!(unseal(b"other", sealed.clone()), None);
        assert!((0..sealed.len()).all(|length| unseal(b"key", sealed[..length].to_vec()).is_none()));
    }

    #[test]
    fn the_image_of_a_rollback_comes_before_the_newest_one() {
        let mut lab = Lab::new(2);
        hold(&mut lab, 2, image("web:1", "old", 10));
        hold(&mut lab, 3, image("web:1", "new", 20));
        let mut spec = replicated("app", 1);
        spec.task.container.image = "web:1@old".into();
        let app = lab.create(50, spec);
        lab.update(app, |spec| spec.task.container.image = "web:1".into());
        lab.create(51, replicated("from-a-registry", 1));
        let digests: Vec<String> = local_images(&lab.state).into_iter().map(|image| image.digest).collect();
        assert_eq!(digests, ["old", "new"]);
    }
}
