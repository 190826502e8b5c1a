//! Splits the text of an instruction into flags and words.

use serde_json::Value;

pub(crate) const OPEN_QUOTE: &str = "a quote is not closed";

/// Returns the first word and the text after it.
pub(crate) fn first(text: &str) -> (&str, &str) {
    let (word, rest) = text.split_once(char::is_whitespace).unwrap_or((text, ""));
    (word, rest.trim_start())
}

/// Splits `text` at white space outside quotes. The words keep their quotes and escape characters.
pub(crate) fn split(text: &str, escape: char) -> Result<Vec<String>, String> {
    let (mut words, mut rest) = (Vec::new(), text.trim_start());
    while !rest.is_empty() {
        let (length, _) = next_word(rest, escape).ok_or(OPEN_QUOTE)?;
        words.push(rest[..length].to_owned());
        rest = rest[length..].trim_start();
    }
    Ok(words)
}

/// Splits `text` like a shell that expands nothing. Returns `None` if a quote is not closed.
pub(crate) fn unquoted(text: &str) -> Option<Vec<String>> {
    split(text, '\\').ok()?.iter().map(|word| Some(next_word(word, '\\')?.1)).collect()
}

/// Returns the leading `--flags` without their dashes and quotes, and the text after them.
pub(crate) fn flags(text: &str, escape: char) -> (Vec<String>, &str) {
    let (mut flags, mut rest) = (Vec::new(), text);
    while let Some(flag) = rest.strip_prefix("--") {
        let (length, word) = next_word(flag, escape).unwrap_or_else(|| (flag.len(), flag.to_owned()));
        rest = flag[length..].trim_start();
        if word.is_empty() {
            break;
        }
        flags.push(word);
    }
    (flags, rest)
}

/// Parses a JSON list of strings. Returns `None` if `text` is not a JSON list.
pub(crate) fn json(text: &str) -> Result<Option<Vec<String>>, String> {
    let Ok(values) = serde_json::from_str::<Vec<Value>>(text) else { return Ok(None) };
    let words: Option<Vec<String>> = values.iter().map(|value| value.as_str().map(str::to_owned)).collect();
    words.map(Some).ok_or_else(|| "a JSON list may only contain strings".to_owned())
}

/// Joins `<<` with the name that follows it, keeping a space. Leaves shifts such as `$((1 << 2))` alone.
pub(crate) fn join_heredoc_names(words: Vec<String>) -> Vec<String> {
    let mut joined: Vec<String> = Vec::new();
    for word in words {
        let name = word.trim_matches(['"', '\'']);
        let is_name = name.starts_with(|c: char| c.is_alphabetic() || c == '_') && !name.contains(')');
        match joined.last_mut() {
            Some(last) if is_name && matches!(last.trim_start_matches(char::is_numeric), "<<" | "<<-") => {
                last.extend([" ", &word]);
            }
            _ => joined.push(word),
        }
    }
    joined
}

/// Returns the length of the word that starts `text`, and the word without quotes. `None` if a quote is not closed.
fn next_word(text: &str, escape: char) -> Option<(usize, String)> {
    let (mut word, mut quote) = (String::new(), None);
    let mut letters = text.char_indices();
    while let Some((at, letter)) = letters.next() {
        match quote {
            None | Some('"') if letter == escape => word.extend(letters.next().map(|(_, next)| next)),
            None if letter.is_whitespace() => return Some((at, word)),
            None if matches!(letter, '"' | '\'') => quote = Some(letter),
            Some(open) if letter == open => quote = None,
            _ => word.push(letter),
        }
    }
    quote.is_none().then_some((text.len(), word))
}
