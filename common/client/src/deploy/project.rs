//! The input of a deploy: its files, its options, and the abilities of the program that asks for it.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use rswarm_stack::{Compose, ComposeFile, Found, Home, Input, Pull, Stack};
use rswarm_types::source::StackSource;
use rswarm_types::stack::ProjectOrigin;
use tonic::Status;

use super::{Images, Lookup, Reason};
use crate::Daemon;
use crate::view::ServiceView;

/// The files of a deploy.
pub enum Project {
    Folder(Folder),
    /// Files from a browser.
    Upload(StackSource),
    /// The files that the cluster keeps, with the user's changes. The deploy fails if the stack has left this basis.
    Stored {
        source: StackSource,
        basis: String,
    },
}

/// A project on the caller's machine. [`Input`] describes the fields.
#[derive(Clone, Default)]
pub struct Folder {
    pub files: Vec<ComposeFile>,
    pub env_files: Vec<PathBuf>,
    pub profiles: Vec<String>,
    pub selected: Vec<String>,
    pub is_strict: bool,
    pub env: BTreeMap<String, String>,
    /// The folder is a commit of the stack's repository. `env` then has only the variables outside Git.
    pub is_checkout: bool,
}

impl Folder {
    /// Returns the input for the parser.
    pub fn input<'a>(
        &'a self,
        name: &'a str,
        compose: Option<&'a Compose<'a>>,
        read: &'a rswarm_stack::Reader<'a>,
    ) -> Input<'a> {
        let Self { files, env_files, profiles, selected, is_strict, env, is_checkout: _ } = self;
        Input { name, files, env_files, profiles, selected, is_strict: *is_strict, compose, env, read }
    }
}

/// The options of a deploy.
#[derive(Clone, Debug, Default)]
pub struct Options {
    pub stack: String,
    /// Gives the stack Compose's meaning. A stack that has it keeps it anyway.
    pub compose: bool,
    pub prune: bool,
    pub rolls_back_on_failure: bool,
    /// `None`: the project and its meaning decide.
    pub lookup: Option<Lookup>,
    /// Overrides the `pull_policy` of all services.
    pub pull: Option<Pull>,
    /// The images to look up in any case, by their names in the files.
    pub refreshed: Vec<String>,
    /// The leader deploys a commit that no user is waiting for.
    pub is_unattended: bool,
    /// No user has agreed that the commit may empty a variable.
    pub lacks_consent: bool,
    /// The commit is the first one of a set-up, and gets the variables of the last deploy.
    pub inherits_variables: bool,
    /// Names of the variables that the user has set for this commit.
    pub new_variables: Vec<String>,
    /// The command that a refusal advises for the variables that the commit lacks.
    pub set_with: rswarm_types::follow::SetWith,
    pub force_recreate: bool,
    /// Overrides the grace period of the containers that the deploy replaces.
    pub stop_grace: Option<std::time::Duration>,
    /// No warning names the services that are not in the files.
    pub ignores_orphans: bool,
    /// The deploy also creates the networks that no service uses.
    pub has_unused_networks: bool,
    /// [`Caller::locate`] chooses a new home, so the old one may be gone.
    pub replaces_home: bool,
    /// Whether the cluster stores the logins, so that nodes can pull the images.
    pub sends_logins: bool,
    /// The values of `--accept-data`: `[SERVICE:]PATH`.
    pub accept_data: Vec<String>,
    /// The values of `--keep-data`, in the same form.
    pub keep_data: Vec<String>,
    /// The value of `--backup`, which overrides the files.
    pub backup: Option<String>,
    /// The value of `--data-from`; empty = none.
    pub data_from: String,
    /// The value of `--expires`; zero = never.
    pub expires: Option<std::time::Duration>,
    /// The stack has the name of the project's folder, because the user gave none.
    pub has_folder_name: bool,
    /// Whether somebody can answer questions. Otherwise, notes or the managers' warnings take their place.
    pub can_ask: bool,
    pub starting: rswarm_types::stack::Starting,
    /// A one-off job will take the place of the selected service, so the stack keeps its files.
    pub is_run: bool,
    /// `None` = the whole project.
    pub selection: Option<super::Selection>,
    pub takeover: Option<rswarm_types::stack::TakeoverFacts>,
    pub arriving: Option<super::Arriving>,
}

/// The steps of a deploy that depend on the caller's machine. By default, a caller has no files and no logins, is not
/// on the stack's home, and builds nothing.
#[expect(async_fn_in_trait, reason = "the command line's futures are not Send, and the dashboard's are")]
pub trait Caller {
    type Error;
    /// Whether the caller serves other users meanwhile, so that uploads must be parsed on another thread.
    const IS_SERVER: bool = false;

    /// See [`rswarm_stack::Reader`].
    ///
    /// # Errors
    /// If the file is unreadable.
    fn read(&self, _path: &Path) -> io::Result<Vec<u8>> {
        Err(io::ErrorKind::NotFound.into())
    }

    /// See [`Compose::look`].
    ///
    /// # Errors
    /// If the path is unreadable.
    fn look(&self, _project: &Path, _path: &Path) -> io::Result<Found> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Returns whether a path on the caller's machine is a folder with entries, or a file with bytes.
    fn has_content(&self, _path: &Path) -> bool {
        false
    }

    /// Asks the user a question. `None`: nobody can answer.
    fn confirm(&self, _question: &str) -> Option<bool> {
        None
    }

    /// Describes a project's folder on the caller's machine.
    fn origin(&self, folder: &Path) -> ProjectOrigin {
        ProjectOrigin { folder: folder.display().to_string(), ..ProjectOrigin::default() }
    }

    /// See [`Compose::pack`].
    ///
    /// # Errors
    /// If the path is unreadable or too large.
    fn pack(&self, _path: &Path, _folders: &[PathBuf]) -> io::Result<Vec<u8>> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Returns the files that Git tracks in a folder, relative to it. A commit has no others. `None`: the folder is in no
    /// checkout.
    ///
    /// # Errors
    /// If the folder is unreadable, or Git fails.
    fn tracked(&self, _folder: &Path, _is_commit: bool) -> io::Result<Option<Vec<PathBuf>>> {
        Ok(None)
    }

    /// Returns the encoded login for the registry of an image, or an empty text.
    ///
    /// # Errors
    /// If the user's logins are unreadable.
    fn login(_image: &str) -> Result<String, Status> {
        Ok(String::new())
    }

    /// Returns the stack's services. This is the first call, so a caller may want to explain its failure.
    ///
    /// # Errors
    /// If the managers do not answer.
    async fn services(&self, daemon: &Daemon, stack: &str) -> Result<Vec<ServiceView>, Reason<Self::Error>> {
        Ok(daemon.services_of_stack(stack).await?)
    }

    /// Corrects the home, for example if the caller runs there. Stacks with Swarm's meaning have none.
    ///
    /// # Errors
    /// Returns the caller's refusal.
    async fn locate(&mut self, _home: Option<&mut Home>, _present: &[ServiceView]) -> Result<(), Self::Error> {
        Ok(())
    }

    /// Checks the stack against the caller's machine. Slow steps follow, so the caller may take and show the notes.
    ///
    /// # Errors
    /// Returns the caller's refusal.
    async fn check(
        &self,
        _stack: &Stack,
        _present: &[ServiceView],
        _notes: &mut Vec<String>,
    ) -> Result<(), Self::Error> {
        Ok(())
    }

    /// Returns whether the deploy may change the images on the caller's node.
    fn pulls(&self) -> bool {
        false
    }

    /// Has the caller's node pull an image, and returns the image's id. `None`: the node does not have it.
    async fn pull(&self, _request: rswarm_api::pb::PullImageRequest) -> Option<String> {
        None
    }

    /// Builds the stack's images. `None`: the caller builds nothing.
    ///
    /// # Errors
    /// If a build fails.
    async fn build(&self, _stack: &mut Stack, _present: &[ServiceView]) -> Result<Option<Images>, Self::Error> {
        Ok(None)
    }
}
