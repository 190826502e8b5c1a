//! Asks for confirmation before actions that are hard to undo.

use std::io::IsTerminal as _;

use crate::errors::{Error, Result};
use crate::output::note;

/// Returns whether the user is at a terminal.
pub fn can_ask() -> bool {
    std::io::stdin().is_terminal() && std::io::stderr().is_terminal()
}

/// Asks a question on stderr and reads the answer from stdin. Returns whether the answer is yes.
///
/// # Errors
/// Returns an error if there is no answer. Its message names `flag`, which skips the question.
pub fn is_confirmed(question: &str, flag: &str) -> Result<bool> {
    note(&format!("{question} [y/N] "));
    let read = crate::patience::read_answer(std::io::stdin().lock());
    let text = read.map_err(|e| Error::Failed(format!("cannot read standard input: {e}")))?;
    answer(&text).ok_or_else(|| {
        note("\n");
        Error::Usage(format!(
            "no answer on standard input: nothing was done\n       to go on without being asked: {flag}"
        ))
    })
}

/// Returns whether the answer is yes. `None`: the input has ended.
fn answer(line: &str) -> Option<bool> {
    let word = line.trim();
    (!line.is_empty()).then(|| word.eq_ignore_ascii_case("y") || word.eq_ignore_ascii_case("yes"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_yes_confirms_and_empty_input_does_not() {
        for (line, expected) in [
            ("y\n", Some(true)),
            ("Y", Some(true)),
            ("yes\r\n", Some(true)),
            ("\n", Some(false)),
            ("n\n", Some(false)),
            ("sure\n", Some(false)),
            ("", None),
        ] {
            assert_eq!(answer(line), expected, "{line:?}");
        }
    }
}
