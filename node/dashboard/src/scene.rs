//! Everything that a page's view is built from. Pure: a page only notes the calls that it needs.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;

use percent_encoding::percent_decode_str;
use rswarm_types::TimestampMs;
use rswarm_types::sort::CollectExt as _;

use crate::answers::{Answers, AnyValue, Wanted};
use crate::calls::{Answer, Call};
use crate::limits::PAGE_ROWS;
use crate::mirror::Mirror;
use crate::view::Rows;

pub struct Scene<'a> {
    pub mirror: &'a Mirror,
    /// The managers' time. Show ages with `Text::ago`, so that the view does not change each second.
    pub now: TimestampMs,
    /// The two parts of the path `/services/shop_web`, decoded.
    pub section: String,
    pub name: String,
    query: BTreeMap<String, String>,
    answers: &'a Answers,
    wanted: RefCell<Vec<Wanted>>,
}

impl<'a> Scene<'a> {
    pub(crate) fn new(mirror: &'a Mirror, answers: &'a Answers, url: &str, now: TimestampMs) -> Self {
        let (path, query) = url.split_once('?').unwrap_or((url, ""));
        let path = path.strip_prefix('/').unwrap_or(path);
        let (section, name) = path.split_once('/').unwrap_or((path, ""));
        let name = percent_decode_str(name).decode_utf8_lossy().into_owned();
        let query = form_urlencoded::parse(query.as_bytes()).into_owned().collect_tree();
        Self { mirror, now, section: section.to_owned(), name, query, answers, wanted: RefCell::default() }
    }

    pub(crate) fn into_wanted(self) -> Vec<Wanted> {
        self.wanted.into_inner()
    }

    /// Returns a parameter of the URL, or an empty text.
    pub fn query(&self, name: &str) -> &str {
        self.query.get(name).map_or("", String::as_str)
    }

    /// Returns whether each word of the search field, the parameter `q`, occurs in one of the texts.
    pub fn matches(&self, texts: &[&str]) -> bool {
        self.query("q").split_whitespace().all(|word| {
            let word = word.to_lowercase();
            texts.iter().any(|text| text.to_lowercase().contains(&word))
        })
    }

    /// Returns the rows on the page that a parameter selects. Its name must end with `page`.
    pub fn rows<T, R>(&self, parameter: &'static str, all: &[T], row: impl FnMut(&T) -> R) -> Rows<R> {
        let pages = all.len().div_ceil(PAGE_ROWS).max(1);
        let page = self.query(parameter).parse::<usize>().unwrap_or(1).clamp(1, pages);
        let skipped = (page - 1) * PAGE_ROWS;
        let rows = all.iter().skip(skipped).take(PAGE_ROWS).map(row).collect();
        Rows { rows, total: all.len(), first: skipped + 1, page, pages, parameter }
    }

    /// Returns the latest answer at once. The server makes the call if it is due, and then builds the view again.
    ///
    /// Answers are kept by question, so a question must not contain the current time.
    pub fn ask<Q, A>(&self, call: &Call<Q, A>, question: Q) -> Answer<A>
    where
        Q: Debug + 'static,
        A: Send + Sync + 'static,
    {
        self.ask_for_version(call, question, 0)
    }

    /// Like [`Self::ask`], but also repeats the call when `version` changes, such as the version of a service.
    pub fn ask_for_version<Q, A>(&self, call: &Call<Q, A>, question: Q, version: u64) -> Answer<A>
    where
        Q: Debug + 'static,
        A: Send + Sync + 'static,
    {
        let key = format!("{} {question:?}", call.name);
        let answer = self.answers.get(&key);
        let run = call.run;
        self.wanted.borrow_mut().push(Wanted {
            name: call.name,
            key,
            max_age: call.max_age,
            follows_actions: call.follows_actions,
            version,
            run: Box::new(move |daemon| {
                let answer = run(daemon, question);
                Box::pin(async move { answer.await.map(|value| Arc::new(value) as AnyValue) })
            }),
        });
        answer
    }

    /// Returns the answer that another page has asked for, if there is one.
    pub fn peek<Q: Debug, A: Send + Sync + 'static>(&self, call: &Call<Q, A>, question: Q) -> Option<Arc<A>> {
        self.answers.get(&format!("{} {question:?}", call.name)).value
    }
}

#[cfg(test)]
mod tests {
    use crate::example::Example;
    use crate::view::href;

    #[test]
    fn any_name_survives_a_link() {
        let name = "a/b?c=d&e#f %41+<ü>";
        let url = format!("{}?{}", href("volumes", name), crate::view::href_with("", &[("q", name)]).split_off(2));
        let seen = Example::default().at(&url, |scene| [scene.name.clone(), scene.query("q").to_owned()]);
        assert_eq!(seen, [name, name]);
    }

    #[test]
    fn a_table_shows_100_rows_of_a_page_that_exists() {
        let all: Vec<usize> = (1..=250).collect();
        for (page, expected) in [("", (1, 100)), ("2", (101, 100)), ("9", (201, 50)), ("0", (1, 100)), ("x", (1, 100))]
        {
            let rows = Example::default().at(&format!("/?page={page}"), |scene| scene.rows("page", &all, |n| *n));
            assert_eq!(((rows.rows[0], rows.rows.len()), rows.first, rows.pages), (expected, expected.0, 3));
        }
    }

    #[test]
    fn a_search_needs_all_words_in_any_case() {
        let matches = |url: &str| Example::default().at(url, |scene| scene.matches(&["shop_Web", "nginx"]));
        assert!(matches("/") && matches("/?q=web+NGINX") && !matches("/?q=web+redis"));
    }
}
