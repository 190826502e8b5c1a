//! A public domain loses its allow list or its login.

use super::Problem;
use crate::Change;

/// Looks at removed services too, because another service may now answer for their domains.
pub(super) fn in_change(change: &Change) -> Vec<Problem> {
    let services = change.named_services().into_iter();
    let opened = services.flat_map(|service| change.after.opened_since(&change.before, service.id));
    let public = opened.filter(|domain| domain.is_public);
    public.map(|domain| Problem::new(format!("{} has no allow list or login any more", domain.place))).collect()
}

#[cfg(test)]
mod tests {

    use crate::harness::Lab;
    use crate::problems::tests::*;

    #[test]
    fn a_commit_cannot_open_a_protected_domain() {
        let with_domain = |text: &str| shop(|spec| rswarm_types::edge::domain::add(&mut spec.labels, text));
        let mut lab = Lab::new(1);
        force(&mut lab, with_domain("a.org,allow=1.0.0.1"));
        assert_eq!(warnings(&lab, with_domain("a.org")), "a.org has no allow list or login any more");
        assert!(objection(&lab, with_domain("a.org")).starts_with("a.org has no allow list"));
    }
}
