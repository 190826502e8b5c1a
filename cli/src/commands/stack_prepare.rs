//! The command line's part in preparing a deploy: this machine's files, logins and builds.

use std::io;
use std::path::{Path, PathBuf};

use rswarm_client::deploy::{self, Caller, Images, Lookup, Meaning, Options, Prepared, Project, Reason, Refused};
use rswarm_client::{Daemon, project_files};
use rswarm_stack::{ComposeFile, Found, Home, Pull, Stack};
use rswarm_types::stack::Starting;
use tonic::Status;

use super::docker_project::{self, Arrival};
use super::{services_of_stack, stack, stack_build, stack_home};
use crate::args::stack::Wanted;
use crate::builder::Building;
use crate::client::{Client, NO_ANSWER};
use crate::errors::{Error, Result, shortened};
use crate::output::note;
use crate::patience::waits_for;
use crate::view::ServiceView;

/// Returns the options that these flags stand for.
pub fn options(args: &Wanted) -> Options {
    Options {
        stack: args.stack.clone(),
        compose: args.files.compose,
        prune: args.prune,
        lookup: args.resolve_image.as_deref().map(|when| match when {
            "always" => Lookup::Always,
            "changed" => Lookup::Changed,
            _ => Lookup::Never,
        }),
        pull: match args.project.pull.as_deref() {
            Some("always") => Some(Pull::Always),
            Some("never") => Some(Pull::Never),
            _ => None,
        },
        force_recreate: args.project.force_recreate,
        replaces_home: args.project.here,
        sends_logins: args.with_registry_auth,
        accept_data: args.consent.accept_data.clone(),
        backup: args.backup.clone(),
        has_folder_name: args.has_folder_name,
        starting: match (args.scope.is_only_created, args.files.is_checkout) {
            (true, _) => Starting::None,
            // A commit changes only what it names.
            (false, true) => Starting::Keep,
            (false, false) => Starting::All,
        },
        selection: args.scope.selection.clone(),
        takeover: args.scope.takeover.clone(),
        ..Options::default()
    }
}

/// Prepares the deploy of compose files, and prints its notes.
pub async fn folder(
    client: &Client,
    args: &Wanted,
    files: &[ComposeFile],
    options: &Options,
    building: Building,
) -> Result<Prepared> {
    let path = files.first().map_or(Path::new("/"), |file| &file.dir);
    let mut caller = CommandLine {
        client,
        options,
        folder: Some(LocalFolder { path, args, building }),
        meaning: Meaning::Swarm,
        written: Vec::new(),
    };
    caller.prepare(&Project::Folder(stack::folder(&args.files, files))).await
}

/// Prepares the deploy of a stored source, and prints its notes.
pub async fn stored(client: &Client, project: &Project, options: &Options) -> Result<Prepared> {
    CommandLine { client, options, folder: None, meaning: Meaning::Swarm, written: Vec::new() }.prepare(project).await
}

struct CommandLine<'a> {
    client: &'a Client,
    options: &'a Options,
    folder: Option<LocalFolder<'a>>,
    meaning: Meaning,
    written: Vec<String>,
}

struct LocalFolder<'a> {
    path: &'a Path,
    args: &'a Wanted,
    building: Building,
}

impl CommandLine<'_> {
    async fn prepare(&mut self, project: &Project) -> Result<Prepared> {
        let (client, before) = (self.client, waits_for(NO_ANSWER));
        let mut result = Box::pin(deploy::prepare(client.daemon(), project, self.options, self)).await;
        waits_for(before);
        let (Ok(Prepared { notes, .. }) | Err(Refused { notes, .. })) = &mut result;
        print(notes);
        result.map_err(|refused| match refused.reason {
            Reason::Files(errors) => stack::file_errors(errors),
            Reason::Cluster(mut all) if all.len() == 1 => client.explain(all.remove(0)),
            Reason::Cluster(all) => Error::Several(all.into_iter().map(|status| client.explain(status)).collect()),
            Reason::Caller(error) => error,
        })
    }
}

fn print(notes: &mut Vec<String>) {
    notes.drain(..).for_each(|text| note(&shortened(&format!("{text}\n"))));
}

impl Caller for CommandLine<'_> {
    type Error = Error;

    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        stack::read(path)
    }

    fn look(&self, project: &Path, path: &Path) -> io::Result<Found> {
        project_files::look(project, path)
    }

    fn pack(&self, path: &Path, folders: &[PathBuf]) -> io::Result<Vec<u8>> {
        project_files::pack(path, folders)
    }

    fn origin(&self, folder: &Path) -> rswarm_types::stack::ProjectOrigin {
        stack_home::origin(folder)
    }

    fn login(image: &str) -> std::result::Result<String, Status> {
        stack::login(image)
    }

    async fn services(&self, _: &Daemon, stack: &str) -> std::result::Result<Vec<ServiceView>, Reason<Error>> {
        services_of_stack(self.client, stack).await.map_err(Reason::Caller)
    }

    async fn locate(&mut self, home: Option<&mut Home>, present: &[ServiceView]) -> Result<()> {
        if let Some(folder) = &self.folder {
            self.meaning = if home.is_some() { Meaning::Compose } else { Meaning::Swarm };
            self.written = home.iter().flat_map(|home| home.written.iter().cloned()).collect();
            stack_home::locate(self.client, folder.args, folder.path, home, present).await?;
        }
        Ok(())
    }

    async fn check(&self, stack: &Stack, present: &[ServiceView], notes: &mut Vec<String>) -> Result<()> {
        print(notes);
        // The deploy of a checkout sees nothing of its host.
        let Some(folder) = self.folder.as_ref().filter(|folder| !folder.args.files.is_checkout) else { return Ok(()) };
        let arrival = Arrival {
            stack: &stack.name,
            folder: Some(folder.path),
            services: &stack.services,
            present,
            accepted: &self.options.accept_data,
            written: &self.written,
        };
        let objections = docker_project::objections(self.client, &arrival).await?;
        // Users want to see the plan before they stop the project under Docker.
        if folder.building.is_trial || self.meaning == Meaning::Swarm {
            docker_project::warn(&objections);
            return Ok(());
        }
        Error::gather(objections.into_iter().map(Error::Conflict).collect())
    }

    async fn build(&self, stack: &mut Stack, present: &[ServiceView]) -> Result<Option<Images>> {
        let built = match &self.folder {
            Some(folder) if !folder.args.no_build => {
                let mut builds = stack.builds.clone();
                if folder.args.scope.builds_only_missing {
                    builds = stack_build::missing(self.client, builds).await?;
                }
                Some(stack_build::images(self.client, (stack, &builds), present, folder.building).await?)
            }
            _ => None,
        };
        waits_for("the registries of the images have not answered yet");
        Ok(built)
    }
}
