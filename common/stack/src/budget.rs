//! Limits the memory for copies, because a short file can ask for them again and again.

use std::cell::Cell;

/// Number of bytes that may still be copied. `None` once a copy was refused.
pub struct Budget(Cell<Option<usize>>);

impl Budget {
    pub fn new(bytes: usize) -> Self {
        Self(Cell::new(Some(bytes)))
    }

    pub fn spend(&self, bytes: usize) {
        self.0.set(self.0.get().and_then(|left| left.checked_sub(bytes)));
    }

    pub fn is_exceeded(&self) -> bool {
        self.0.get().is_none()
    }

    /// Copies the value of a variable. Returns `None` if the budget is exceeded, so the caller must check that.
    pub fn copy(&self, value: Option<&String>) -> Option<String> {
        self.spend(value?.len());
        value.filter(|_| !self.is_exceeded()).cloned()
    }
}
