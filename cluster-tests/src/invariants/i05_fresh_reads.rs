//! I5: a read through any manager contains every entry that some manager had applied when the read began.

use super::Violation;

const NAME: &str = "I5";

/// Checks the log index of a read against the highest one that was applied before the read.
pub fn check(manager: &str, applied_before: u64, read: u64) -> Option<Violation> {
    (read < applied_before).then(|| {
        let text = format!("a read through {manager} ends at entry {read}, but began after entry {applied_before}");
        Violation::new(NAME, text)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_read_that_lacks_an_earlier_entry_is_caught() {
        assert_eq!([6, 7, 8].map(|read| check("m", 7, read).is_some()), [true, false, false]);
    }
}
