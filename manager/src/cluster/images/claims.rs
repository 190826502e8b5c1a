//! Remembers which node of a site downloads a part of an image. The other nodes of the site wait, and copy it from there.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, PoisonError};

use rswarm_types::NodeId;

/// Maximum number of remembered downloads. Forgetting one only costs a second download.
const CLAIMS_MAX: usize = 4_096;

/// One node's download of a part.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claim {
    pub site: String,
    pub digest: String,
    /// The image for which the node needs the part.
    pub image: String,
    /// The stack of the node's task, or else its service.
    pub owner: String,
    pub node: NodeId,
}

/// The latest claims, oldest first. Clones share them.
#[derive(Clone, Default)]
pub struct Claims(Arc<Mutex<VecDeque<Claim>>>);

impl Claim {
    /// Returns whether a node may get its part from this claim's node. A deployer's own registry can name any digest, so
    /// different images share a part only within a stack.
    fn serves(&self, wanted: &Self) -> bool {
        (&self.digest, &self.site) == (&wanted.digest, &wanted.site)
            && (self.image == wanted.image || self.owner == wanted.owner)
    }
}

impl Claims {
    /// Returns another node's claim to the same part, if `may` accepts that node. Otherwise, `wanted` takes its place,
    /// and its node must download the part.
    pub fn join(&self, wanted: Claim, may: impl Fn(NodeId) -> bool) -> Option<Claim> {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let known = all.iter().rfind(|claim| claim.serves(&wanted));
        if let Some(other) = known.filter(|claim| claim.node != wanted.node && may(claim.node)) {
            return Some(other.clone());
        }
        all.retain(|claim| !claim.serves(&wanted));
        if all.len() == CLAIMS_MAX {
            all.pop_front();
        }
        all.push_back(wanted);
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn claim(node: u128, site: &str, owner: &str, image: &str) -> Claim {
        Claim {
            site: site.into(),
            digest: "layer".into(),
            image: image.into(),
            owner: owner.into(),
            node: NodeId(node),
        }
    }

    #[test]
    fn a_site_downloads_a_part_once_unless_another_stack_names_it() {
        let claims = Claims::default();
        let giver = |wanted| claims.join(wanted, |_| true).map(|claim| claim.node.0);
        assert_eq!(giver(claim(1, "home", "shop", "web")), None);
        assert_eq!(giver(claim(2, "home", "shop", "worker")), Some(1));
        assert_eq!(giver(claim(3, "home", "blog", "web")), Some(1));
        assert_eq!(giver(claim(4, "home", "blog", "guess")), None);
        assert_eq!(giver(claim(5, "cloud", "shop", "web")), None);
    }

    #[test]
    fn a_node_takes_over_the_claim_of_one_that_has_failed() {
        let claims = Claims::default();
        assert_eq!(claims.join(claim(1, "", "shop", "web"), |_| true), None);
        assert_eq!(claims.join(claim(2, "", "shop", "web"), |node| node != NodeId(1)), None);
        assert_eq!(claims.join(claim(3, "", "shop", "web"), |_| true), Some(claim(2, "", "shop", "web")));
    }
}
