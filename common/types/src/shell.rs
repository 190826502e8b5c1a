//! Writes commands that users can paste into a shell.

/// Returns a text as one word for the shell, always in quotes.
pub fn quoted(text: &str) -> String {
    format!("'{}'", text.replace('\'', r"'\''"))
}

/// Returns a text as one word for the shell, in quotes only if it needs them.
pub fn word(text: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "_-.,:/@=+".contains(c);
    // zsh replaces a word that starts with `=` with the path of a program.
    if !text.is_empty() && !text.starts_with('=') && text.chars().all(is_plain) {
        text.to_owned()
    } else {
        quoted(text)
    }
}

/// Returns a long flag with its value. A value that starts with a dash needs `=`, or it would be read as a flag.
pub fn flag(name: &str, value: &str) -> String {
    format!("--{name}{}{}", if value.starts_with('-') { '=' } else { ' ' }, word(value))
}

/// Returns the command line that runs `rswarm` with these arguments.
pub fn command(arguments: &[&str]) -> String {
    arguments.iter().fold("rswarm".to_owned(), |line, argument| format!("{line} {}", word(argument)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parse::split_words;

    #[test]
    fn every_argument_stays_one_word_and_plain_ones_get_no_quotes() {
        assert_eq!(command(&["service", "scale", "shop_web=3"]), "rswarm service scale shop_web=3");
        for text in ["", "a b", "it's", "$(id)", "`id`", "a;b", "*", "~", "=ls", "a\nb", "\\"] {
            assert!(word(text).starts_with('\''), "{text}");
            assert_eq!(split_words(&command(&[text])).unwrap(), ["rswarm", text]);
        }
    }
}
