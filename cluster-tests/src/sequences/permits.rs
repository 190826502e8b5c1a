//! The only excuses for lost rows: a change or a consent that the user has typed, and documented reactions to a failed machine.

use std::collections::BTreeSet;

use super::rows::Loss;
use super::{File, Place, Store};

/// The reason why a place may lose rows once.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Permit {
    /// `--accept-data`, after a refusal or a waiting task has named the path.
    Accepted,
    /// The user's file has this volume in the place of another named one.
    Replaced(Store),
    /// The user has typed another mount, image or name, and its warning has named the data that stays behind.
    Warned,
    /// The user has typed another mount or `VOLUME` before the last change had ended. No warning can name the data of a
    /// task whose start is not reported yet.
    Overtaken,
    /// A finite `volume_wait` or `drain: leave` lets the task go to another node.
    Elsewhere,
    /// The user has pruned a volume that no deployed file mounts.
    Pruned,
    /// The user has restored a backup that contains these rows.
    Restored(BTreeSet<u64>),
    /// A standby has taken over from a host without power.
    FailedOver,
    /// A node was removed with its disk, or all nodes were lost.
    NodeGone,
}

impl Permit {
    /// Returns whether the user has chosen the place's present data, which ends all findings about earlier data.
    pub fn is_choice(&self) -> bool {
        matches!(self, Self::Accepted | Self::Replaced(_) | Self::Warned | Self::Overtaken | Self::Pruned)
    }

    fn covers(&self, loss: &Loss) -> bool {
        match self {
            Self::Accepted | Self::Pruned | Self::NodeGone | Self::FailedOver => true,
            Self::Replaced(new) => {
                loss.by.store == Some(*new) && loss.before.store.is_some_and(|old| old.is_named() && old != *new)
            }
            Self::Warned => loss.by.mark != loss.before.mark || loss.by.service != loss.before.service,
            Self::Overtaken if loss.place == Place::Orders => loss.by.store != loss.before.store,
            Self::Overtaken => File::image_in(&loss.by.mark) != File::image_in(&loss.before.mark),
            Self::Elsewhere => loss.by.host != loss.before.host,
            Self::Restored(saved) => saved.is_subset(&loss.found),
        }
    }
}

/// The permits that are still unused.
#[derive(Debug, Default)]
pub struct Permits(Vec<(Place, Permit)>);

impl Permits {
    pub fn grant(&mut self, places: &[Place], permit: &Permit) {
        self.0.extend(places.iter().map(|place| (*place, permit.clone())));
    }

    /// Uses up a permit that covers a loss.
    pub fn spend(&mut self, loss: &Loss) -> Option<Permit> {
        let covering = self.0.iter().enumerate().filter(|(_, (place, one))| *place == loss.place && one.covers(loss));
        // A restore and a new mount are two losses, and the restore must not use the consent for the mount.
        let is_restore = |permit: &Permit| matches!(permit, Permit::Restored(_)) && loss.before.store == loss.by.store;
        let (at, _) = covering.min_by_key(|(_, (_, permit))| (!is_restore(permit), !permit.is_choice()))?;
        Some(self.0.remove(at).1)
    }

    /// Uses up an `--accept-data` for a second writer.
    pub fn spend_accepted(&mut self, place: Place) -> bool {
        let at = self.0.iter().position(|one| *one == (place, Permit::Accepted));
        at.map(|at| self.0.remove(at)).is_some()
    }

    /// Ends the permits of a place whose task runs again. They were for changes that are over.
    pub fn expire(&mut self, place: Place) {
        self.0.retain(|(other, _)| *other != place);
    }

    pub fn has_any(&self, place: Place) -> bool {
        self.0.iter().any(|(other, permit)| *other == place && *permit != Permit::Overtaken)
    }

    /// Returns whether a restore has promised rows for a place.
    pub fn awaits_restore(&self, place: Place) -> bool {
        self.0.iter().any(|(other, permit)| *other == place && matches!(permit, Permit::Restored(_)))
    }
}

/// Returns the places whose earlier data the warnings of a command locate.
pub fn places_left_in(text: &str) -> Vec<Place> {
    let locates = |line: &&str| {
        ["data stays in", "nothing is copied from", "had its data in", "had the data of", "has its VOLUME at"]
            .iter()
            .any(|words| line.contains(words))
    };
    text.lines().filter(locates).filter_map(Place::named_in).collect()
}

/// Returns the words that follow a flag in a message, such as the paths after `--accept-data`.
pub fn values_of(flag: &str, text: &str) -> BTreeSet<String> {
    let words: Vec<&str> = text.split_whitespace().map(|word| word.trim_matches(|c| "`'\"(),;.".contains(c))).collect();
    words.windows(2).filter(|pair| pair[0] == flag).map(|pair| pair[1].to_owned()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sequences::Writer;

    fn loss(before: Store, after: Store) -> Loss {
        let [before, by] = [before, after].map(|store| Writer { store: Some(store), ..Writer::default() });
        Loss { place: Place::Orders, before, by, lost: [2].into(), found: [1].into() }
    }

    #[test]
    fn a_permit_excuses_one_loss_of_its_own_place() {
        let (mut permits, loss) = (Permits::default(), loss(Store::Named, Store::Named));
        permits.grant(&[Place::Orders, Place::Photos], &Permit::Accepted);
        assert_eq!((permits.spend(&loss), permits.spend(&loss)), (Some(Permit::Accepted), None));
    }

    #[test]
    fn a_permit_covers_only_what_the_user_has_asked_for() {
        for (permit, before, is_covered) in [
            (Permit::Replaced(Store::Named), Store::OtherName, true),
            (Permit::Replaced(Store::Named), Store::Named, false),
            (Permit::Replaced(Store::Named), Store::ProjectFolder, false),
            (Permit::Restored([1].into()), Store::Named, true),
            (Permit::Restored([1, 2].into()), Store::Named, false),
            (Permit::Elsewhere, Store::Named, false),
            (Permit::Warned, Store::Named, false),
            (Permit::Overtaken, Store::Named, false),
        ] {
            assert_eq!(permit.covers(&loss(before, Store::Named)), is_covered, "{permit:?} after {before:?}");
        }
    }

    #[test]
    fn paths_are_read_from_advice() {
        let found = values_of("--accept-data", "add `--accept-data db:/v/orders`; or --accept-data /v/pages, and wait");
        assert_eq!(Vec::from_iter(found), ["/v/pages", "db:/v/orders"]);
    }
}
