//! I6: managers that applied the same entries have the same state.

use std::collections::BTreeMap;

use super::Violation;

const NAME: &str = "I6";

/// Digest after each entry, with the first manager that reported it.
#[derive(Clone, Debug, Default)]
pub struct Digests {
    of_index: BTreeMap<u64, (u64, String)>,
}

impl Digests {
    /// Records the digest of a manager's state after the entry at `index`.
    pub fn observe(&mut self, manager: &str, index: u64, digest: u64) -> Option<Violation> {
        let (first, who) = self.of_index.entry(index).or_insert_with(|| (digest, manager.to_owned()));
        (*first != digest).then(|| {
            let text =
                format!("after entry {index} the state of {manager} is {digest:016x}, that of {who} {first:016x}");
            Violation::new(NAME, text)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn different_states_at_the_same_index_are_caught() {
        let mut digests = Digests::default();
        assert_eq!(digests.observe("a", 1, 1), None);
        assert_eq!(digests.observe("b", 1, 1), None);
        assert_eq!(digests.observe("a", 2, 2), None);
        let caught = digests.observe("b", 2, 3);
        assert!(caught.is_some_and(|v| v.text.contains("entry 2") && v.text.contains('b')));
    }
}
