//! Builds a command's flags only when it runs. Building those of all commands takes longer than most commands do.
//!
//! clap's attribute `defer` does not serve here, because it has no place for [`switches`].

use clap::{ArgMatches, Args, Command as Tree, FromArgMatches, Subcommand};

use super::switches;

/// A group of commands, or a command with many flags.
///
/// Aliases belong on the enum's variant. If both the variant and `T` have a help text, that of `T` wins.
#[derive(Debug)]
pub struct Lazy<T>(pub T);

impl<T: FromArgMatches> FromArgMatches for Lazy<T> {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        T::from_arg_matches(matches).map(Lazy)
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        self.0.update_from_arg_matches(matches)
    }
}

impl<T: Args> Args for Lazy<T> {
    fn augment_args(tree: Tree) -> Tree {
        tree.defer(|tree| switches(T::augment_args(tree)))
    }

    fn augment_args_for_update(tree: Tree) -> Tree {
        Self::augment_args(tree)
    }
}

impl<T: Subcommand> Subcommand for Lazy<T> {
    fn augment_subcommands(tree: Tree) -> Tree {
        tree.defer(|tree| switches(T::augment_subcommands(tree)))
    }

    fn augment_subcommands_for_update(tree: Tree) -> Tree {
        Self::augment_subcommands(tree)
    }

    fn has_subcommand(name: &str) -> bool {
        T::has_subcommand(name)
    }
}
