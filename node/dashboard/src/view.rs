//! The parts that views share. `types/frame.ts` has their types, and `web/ui.js` draws them.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use rswarm_types::TimestampMs;
use serde::Serialize;

/// The name of a symbol in `web/index.html`, without `i-`.
pub type Icon = &'static str;

/// Ordered by urgency.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Tone {
    #[default]
    Neutral,
    Ok,
    Accent,
    Warning,
    Fault,
}

/// Text with emphasis, links and ages. It is a list of parts, so no part can turn into markup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Text(Vec<Span>);

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(untagged)]
enum Span {
    Plain(String),
    Bold { bold: String },
    Code { code: String },
    Link { link: String, href: String },
    Ago { ago: u64 },
    Since { since: u64 },
}

/// Starts a text.
pub fn text(start: impl Into<String>) -> Text {
    Text::default().plain(start)
}

impl Text {
    pub fn plain(self, text: impl Into<String>) -> Self {
        let text = text.into();
        if text.is_empty() { self } else { self.with(Span::Plain(text)) }
    }

    pub fn bold(self, text: impl Into<String>) -> Self {
        self.with(Span::Bold { bold: text.into() })
    }

    pub fn code(self, text: impl Into<String>) -> Self {
        self.with(Span::Code { code: text.into() })
    }

    pub fn link(self, text: impl Into<String>, href: impl Into<String>) -> Self {
        self.with(Span::Link { link: text.into(), href: href.into() })
    }

    /// Adds `2m ago`, or `in 71d` for the future. The browser keeps it current.
    pub fn ago(self, at: TimestampMs) -> Self {
        self.with(Span::Ago { ago: at.0 })
    }

    /// Adds the distance between `at` and now, as in `47s`. The browser keeps it current.
    pub fn since(self, at: TimestampMs) -> Self {
        self.with(Span::Since { since: at.0 })
    }

    pub fn then(mut self, more: Self) -> Self {
        self.0.extend(more.0);
        self
    }

    fn with(mut self, span: Span) -> Self {
        self.0.push(span);
        self
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Badge {
    pub text: String,
    pub tone: Tone,
    pub icon: Option<Icon>,
}

impl Badge {
    pub fn new(tone: Tone, text: impl Into<String>) -> Self {
        Self { text: text.into(), tone, icon: None }
    }

    pub fn with_icon(self, icon: Icon) -> Self {
        Self { icon: Some(icon), ..self }
    }
}

/// An entry in the line below a page's title.
#[derive(Clone, Debug, Serialize)]
pub struct Fact {
    pub icon: Icon,
    pub text: Text,
}

/// The reason why a page has nothing to show.
#[derive(Clone, Debug, Serialize)]
pub struct Blank {
    pub icon: Icon,
    pub tone: Tone,
    pub title: String,
    pub text: String,
}

impl Blank {
    pub fn not_found(kind: &str, name: &str) -> Self {
        let text = "It may have been removed, or belong to a stack that you cannot see.".to_owned();
        Self { icon: "search", tone: Tone::Neutral, title: format!("There is no {kind} {name}"), text }
    }

    pub fn denied(title: &str, why: &str) -> Self {
        Self { icon: "lock", tone: Tone::Neutral, title: title.to_owned(), text: why.to_owned() }
    }
}

/// A part of a view that waits for a call. `Answer::show` makes it.
#[derive(Clone, Debug, Serialize)]
pub struct Later<T> {
    pub value: Option<T>,
    pub error: Option<String>,
}

/// One page of a table. `Scene::rows` makes it. Each row needs a unique text `id`.
#[derive(Clone, Debug, Serialize)]
pub struct Rows<T> {
    pub rows: Vec<T>,
    pub total: usize,
    /// The number of the first row, counted from 1 like `page`.
    pub first: usize,
    pub page: usize,
    pub pages: usize,
    pub parameter: &'static str,
}

const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.');

/// Returns the path of an object's page, such as `/services/shop_web`.
pub fn href(section: &str, name: &str) -> String {
    format!("/{section}/{}", utf8_percent_encode(name, ESCAPED))
}

/// Returns the URL of a page with parameters, such as `/logs?service=shop_web`.
pub fn href_with(section: &str, parameters: &[(&str, &str)]) -> String {
    format!("/{section}?{}", form_urlencoded::Serializer::new(String::new()).extend_pairs(parameters).finish())
}

/// Returns `1 task` or `1,200 tasks`.
pub fn count(number: u64, noun: &str) -> String {
    format!("{} {noun}{}", grouped(number), if number == 1 { "" } else { "s" })
}

/// Returns `1,284`.
pub fn grouped(number: u64) -> String {
    if number < 1_000 { number.to_string() } else { format!("{},{:03}", grouped(number / 1_000), number % 1_000) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_have_commas_and_a_plural() {
        assert_eq!([0, 1, 1_002_030].map(|number| count(number, "task")), ["0 tasks", "1 task", "1,002,030 tasks"]);
    }
}
