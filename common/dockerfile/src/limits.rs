//! Limits of a Dockerfile. They keep the time and memory for planning small, whatever the file contains.

use std::cell::Cell;

/// Maximum size of a Dockerfile or an ignore file.
pub const FILE_BYTES: usize = 1 << 20;
/// Maximum number of instructions in a Dockerfile, and in one stage with its `ONBUILD` triggers.
pub const INSTRUCTIONS: usize = 10_000;
/// Maximum number of stages in a Dockerfile. Also limits the depth of recursion when stages are ordered.
pub const STAGES: usize = 500;
/// Maximum number of steps in a build.
pub const STEPS: usize = 2_000;
/// Maximum size of a value or heredoc after its variables are expanded.
pub const VALUE_BYTES: usize = FILE_BYTES;
/// Maximum depth of variables within variables, as in `${A:-${B}}`.
pub const NESTING_DEPTH: usize = 32;
/// Maximum size of all expanded values of a build. A value counts again for each step and stage that inherits it.
pub const PLAN_BYTES: usize = 32 << 20;
/// Maximum length of a pattern in an ignore file or `--exclude`. No path is longer.
pub const PATTERN_BYTES: usize = 4_096;
/// Maximum number of patterns in an ignore file. Each file of the context is compared with each pattern.
pub const PATTERNS: usize = 10_000;
/// Maximum number of reported warnings. Further ones are dropped.
pub const WARNINGS: usize = 200;

const _: () = assert!(STAGES <= INSTRUCTIONS && STEPS <= INSTRUCTIONS && 8 * VALUE_BYTES <= PLAN_BYTES);

/// Counts the bytes that planning has produced or compared, up to [`PLAN_BYTES`].
#[derive(Debug, Default)]
pub(crate) struct Budget(Cell<usize>);

impl Budget {
    pub(crate) fn spend(&self, bytes: usize) -> Result<(), String> {
        self.0.set(self.0.get().saturating_add(bytes));
        if self.0.get() > PLAN_BYTES {
            return Err(format!(
                "the instructions are too large: at most {} MiB after expansion, where each RUN and each stage also \
                 counts the variables that it inherits",
                PLAN_BYTES >> 20
            ));
        }
        Ok(())
    }
}
