//! Decides which lines of a log a tab's filter selects. `find` in `web/log.js` has the same rule. Pure.

use rswarm_types::session::LogLine;
use serde::Deserialize;

use super::backlog::{Entry, Waiting};
use crate::mirror::Mirror;
use crate::pages::logs::{Origin, Subject};
use crate::view::Tone;

/// Maximum number of characters that the nodes look for. The rest of a word is compared here.
const PATTERN_LENGTH_MAX: usize = 100;
/// Matches at least the lines that `backlog.rs` takes for errors and warnings.
const ERRORS: &str = r#"(?i)err|fatal|panic|crit|alert|emerg|severe|warn|wrn|" [45]"#;

#[derive(Default, Deserialize)]
pub struct Search {
    /// In lower case. Each must be in the line, or in the name of its task or node.
    words: Vec<String>,
    only_errors: bool,
}

impl Search {
    pub fn is_empty(&self) -> bool {
        self.words.is_empty() && !self.only_errors
    }

    /// Returns a regular expression that all selected lines match, so that the nodes send few others.
    pub fn pattern(&self, mirror: &Mirror, subject: &Subject) -> String {
        if self.words.is_empty() {
            return if self.only_errors { ERRORS.into() } else { String::new() };
        }
        let tasks = subject.tasks(mirror);
        let origins = tasks.iter().filter_map(|row| Some(subject.origin(mirror, row.task.id, row.task.node?)));
        let names = Vec::from_iter(origins.map(|origin| folded(&origin, "")));
        let in_text = self.words.iter().filter(|word| !names.iter().any(|name| name.contains(*word)));
        // Programs change the colour between letters and punctuation.
        let parts = in_text.flat_map(|word| word.split(|letter: char| !letter.is_alphanumeric()));
        let longest = parts.max_by_key(|part| part.len()).filter(|part| !part.is_empty());
        longest.map_or_else(String::new, |part| {
            format!("(?i){}", String::from_iter(part.chars().take(PATTERN_LENGTH_MAX)))
        })
    }

    pub fn selects(&self, mirror: &Mirror, subject: &Subject, line: &LogLine) -> bool {
        if self.is_empty() {
            return true;
        }
        let entry = Waiting::Line { id: String::new(), line: line.clone() }.into_entry(mirror, subject);
        let Entry::Line { origin, tone, spans, .. } = entry else { return true };
        let text = folded(&origin, &String::from_iter(spans.iter().map(|span| span.text.as_str())));
        (!self.only_errors || matches!(tone, Tone::Fault | Tone::Warning))
            && self.words.iter().all(|word| text.contains(word))
    }
}

fn folded(origin: &Origin, text: &str) -> String {
    format!("{} {} {text}", origin.name, origin.node).to_lowercase()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::example;

    #[test]
    fn the_nodes_look_for_the_longest_word_that_is_no_name() {
        let mirror = example::cluster();
        let web = mirror.services.values().find(|view| view.service.spec.name == "shop_web").unwrap();
        let subject = Subject::Services(vec![web.service.id.to_string()]);
        let task = &subject.tasks(&mirror)[0].task;
        let text = b"\x1b[31mERROR\x1b[0m: order 17 (Caf\xc3\xa9)".to_vec();
        let line = LogLine { task: task.id, node: task.node.unwrap(), text, ..LogLine::default() };
        for (typed, pattern, is_selected) in [
            ("web", "", true),
            ("web 17", "(?i)17", true),
            ("error: 17", "(?i)error", true),
            ("(café)", "(?i)café", true),
            ("order 18", "(?i)order", false),
            (".*", "", false),
        ] {
            let search = Search { words: typed.split(' ').map(String::from).collect(), only_errors: true };
            assert_eq!(search.pattern(&mirror, &subject), pattern, "{typed}");
            assert_eq!(search.selects(&mirror, &subject, &line), is_selected, "{typed}");
        }
    }
}
