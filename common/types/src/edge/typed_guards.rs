//! The allow lists and logins that users have added to a stack's domains with `service update`. A later deploy keeps
//! them, unless the compose file sets its own.

use std::collections::BTreeMap;

use super::domain::{self, Domain};
use super::guards::{LOGIN_KEYS, Routes, with_keys};
use super::rule;

/// The option keys of each kind of guard: an allow list, a login, and named rules, which can contain either.
const KINDS: [&[&str]; 3] = [&["allow"], &LOGIN_KEYS, &["rule"]];

/// A domain with its options, from [`domain::with_options`].
type Written = (Domain, Vec<String>);

/// An allow list, a login or the named rules that `service update` has added to a domain.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TypedGuard {
    /// The domain's name and path, such as `shop.example.org/admin`.
    pub place: String,
    pub options: Vec<String>,
}

impl TypedGuard {
    fn keys(&self) -> &'static [&'static str] {
        KINDS.into_iter().find(|keys| !with_keys(&self.options, keys).is_empty()).unwrap_or_default()
    }

    /// Returns a text for [`domain::add`] that restores this guard, or `None` if the compose file sets its own.
    /// `serving` is the domain of that file which would get the requests.
    #[must_use]
    pub fn remedy(&self, serving: &Written, rules: &BTreeMap<String, String>) -> Option<String> {
        let is_in_file = serving.0.to_string() == self.place;
        let replaced = if self.keys() == ["rule"] { self.options.clone() } else { with_keys(&serving.1, self.keys()) };
        let others = serving.1.iter().filter(|own| !replaced.contains(own));
        let text = rule::join([&self.place].into_iter().chain(others).chain(&self.options).cloned());
        let with_guard = domain::with_options(&[(domain::LABEL.to_owned(), text.clone())].into()).pop()?;
        let [was, is] = [serving, &with_guard].map(|one| Routes { domains: &[], rules }.has_list_and_login(one));
        (if is_in_file { was != is } else { is != [false; 2] }).then_some(text)
    }
}

/// Returns a stack's guards after a command has changed its domains. `is_typed` is set for an update of one service.
/// If a deploy or `stack rm` removes a domain, its guards stay, so that the domain does not come back unprotected.
#[must_use]
pub fn follow(known: &[TypedGuard], before: &[Written], after: &[Written], is_typed: bool) -> Vec<TypedGuard> {
    let guards = |all: &[Written]| -> Vec<TypedGuard> {
        let of = |(one, options): &Written| {
            KINDS.map(|keys| TypedGuard { place: one.to_string(), options: with_keys(options, keys) })
        };
        all.iter().flat_map(of).filter(|guard| !guard.options.is_empty()).collect()
    };
    let has = |all: &[Written], place: &str| all.iter().any(|(one, _)| one.to_string() == place);
    let (old, new) = (guards(before), guards(after));
    let stays = |guard: &&TypedGuard| match has(after, &guard.place) {
        true => new.contains(guard),
        false => !is_typed || !has(before, &guard.place),
    };
    let typed = new.iter().filter(|guard| is_typed && !old.contains(guard));
    let all: std::collections::BTreeSet<&TypedGuard> = known.iter().filter(stays).chain(typed).collect();
    all.into_iter().cloned().collect()
}
