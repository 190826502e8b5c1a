//! The command line's part in preparing a deploy: this machine's files, logins and builds.

use std::io;
use std::path::{Path, PathBuf};

use rswarm_api::pb;
use rswarm_client::deploy::{self, Caller, Images, Meaning, Options, Prepared, Project, Reason, Refused};
use rswarm_client::{Daemon, project_files};
use rswarm_stack::{Found, Home, Stack};
use tonic::Status;

use super::deploy::{Builds, Deployment};
use super::{build, home};
use crate::builder::Building;
use crate::builder::Style;
use crate::client::{Client, NO_ANSWER};
use crate::commands::docker_project::Arrival;
use crate::commands::{docker_project, services_of_stack};
use crate::errors::{Error, Result, shortened};
use crate::output::{is_for_person, note};
use crate::patience::waits_for;
use crate::view::ServiceView;

/// Prepares the deploy of compose files, and prints its notes.
pub async fn folder(client: &Client, deployment: &Deployment) -> Result<Prepared> {
    let (options, local) = (&deployment.options, Some(deployment));
    let mut caller = CommandLine { client, options, local, meaning: Meaning::Swarm, written: Vec::new() };
    caller.prepare(&Project::Folder(deployment.folder.clone())).await
}

/// Prepares the deploy of a stored source, and prints its notes.
pub async fn stored(client: &Client, project: &Project, options: &Options) -> Result<Prepared> {
    CommandLine { client, options, local: None, meaning: Meaning::Swarm, written: Vec::new() }.prepare(project).await
}

struct CommandLine<'a> {
    client: &'a Client,
    options: &'a Options,
    /// `None` for a stored source.
    local: Option<&'a Deployment>,
    meaning: Meaning,
    written: Vec<String>,
}

impl CommandLine<'_> {
    async fn prepare(&mut self, project: &Project) -> Result<Prepared> {
        let (client, before) = (self.client, waits_for(NO_ANSWER));
        let mut result = Box::pin(deploy::prepare(client.daemon(), project, self.options, self)).await;
        waits_for(before);
        let (Ok(Prepared { notes, .. }) | Err(Refused { notes, .. })) = &mut result;
        print(notes);
        result.map_err(|refused| match refused.reason {
            Reason::Files(errors) => super::file_errors(errors),
            Reason::Cluster(mut all) if all.len() == 1 => client.explain(all.remove(0)),
            Reason::Cluster(all) => Error::Several(all.into_iter().map(|status| client.explain(status)).collect()),
            Reason::Caller(error) => error,
        })
    }
}

/// Asks this node for a project's image, and returns its id.
pub(super) async fn pull(
    client: &Client,
    request: pb::PullImageRequest,
    is_quiet: bool,
) -> std::result::Result<String, Status> {
    let name = request.reference.split('@').next().unwrap_or_default().to_owned();
    let mut progress = client.daemon().node(request, |mut c, r| async move { c.pull_image(r).await }).await?;
    let mut is_told = is_quiet;
    while let Some(step) = progress.message().await? {
        if !step.done.is_empty() {
            return Ok(step.done);
        }
        waits_for(format!("the download of {name} has not ended yet"));
        if !std::mem::replace(&mut is_told, true) && !is_for_person() {
            note(&format!("Pulling image {name}\n"));
        }
    }
    Err(Status::unavailable("the daemon has ended the download"))
}

fn print(notes: &mut Vec<String>) {
    notes.drain(..).for_each(|text| note(&shortened(&format!("{text}\n"))));
}

impl Caller for CommandLine<'_> {
    type Error = Error;

    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        super::read(path)
    }

    fn look(&self, project: &Path, path: &Path) -> io::Result<Found> {
        project_files::look(project, path)
    }

    fn pack(&self, path: &Path, folders: &[PathBuf]) -> io::Result<Vec<u8>> {
        project_files::pack(path, folders)
    }

    fn tracked(&self, folder: &Path, is_commit: bool) -> io::Result<Option<Vec<PathBuf>>> {
        project_files::tracked(folder, is_commit)
    }

    fn has_content(&self, path: &Path) -> bool {
        match path.read_dir() {
            Ok(mut entries) => entries.next().is_some(),
            Err(error) if error.kind() == io::ErrorKind::NotADirectory => {
                path.metadata().is_ok_and(|file| file.len() > 0)
            }
            // Databases close their folders to other users.
            Err(error) => error.kind() != io::ErrorKind::NotFound,
        }
    }

    fn confirm(&self, question: &str) -> Option<bool> {
        crate::confirm::is_confirmed(question, "--accept-data PATH or --keep-data PATH").ok()
    }

    fn origin(&self, folder: &Path) -> rswarm_types::stack::ProjectOrigin {
        home::origin(folder)
    }

    fn login(image: &str) -> std::result::Result<String, Status> {
        super::login(image)
    }

    async fn services(&self, _: &Daemon, stack: &str) -> std::result::Result<Vec<ServiceView>, Reason<Error>> {
        services_of_stack(self.client, stack).await.map_err(Reason::Caller)
    }

    async fn locate(&mut self, home: Option<&mut Home>, present: &[ServiceView]) -> Result<()> {
        if let Some(local) = self.local {
            self.meaning = if home.is_some() { Meaning::Compose } else { Meaning::Swarm };
            self.written = home.iter().flat_map(|home| home.written.iter().cloned()).collect();
            home::locate(self.client, local, home, present).await?;
        }
        Ok(())
    }

    async fn check(&self, stack: &Stack, present: &[ServiceView], notes: &mut Vec<String>) -> Result<()> {
        print(notes);
        // The deploy of a checkout sees nothing of its host.
        let Some(local) = self.local.filter(|local| !local.folder.is_checkout) else { return Ok(()) };
        if self.options.arriving.as_ref().is_some_and(|own| own.is_early) {
            return Ok(());
        }
        let arrival = Arrival {
            stack: &stack.name,
            folder: Some(local.path()),
            services: &stack.services,
            present,
            accepted: &self.options.accept_data,
            written: &self.written,
        };
        let objections = docker_project::objections(self.client, &arrival).await?;
        // Users want to see the plan before they stop the project under Docker.
        if local.is_dry_run || self.meaning == Meaning::Swarm {
            docker_project::warn(&objections);
            return Ok(());
        }
        Error::gather(objections.into_iter().map(Error::Conflict).collect())
    }

    fn pulls(&self) -> bool {
        self.local.is_some_and(|local| !local.is_dry_run && !local.folder.is_checkout)
    }

    async fn pull(&self, request: pb::PullImageRequest) -> Option<String> {
        let name = request.reference.split('@').next().unwrap_or_default().to_owned();
        let may_download = request.project.is_some_and(|own| own.may_download);
        let is_quiet = self.local.is_some_and(|local| local.wait.quiet || local.style == Style::Quiet);
        let pulled = pull(self.client, request, is_quiet).await;
        if let Some(status) = pulled.as_ref().err().filter(|_| may_download) {
            note(&format!(
                "warning: cannot pull {name} with your login, so its tasks try that: {}\n",
                status.message()
            ));
        }
        pulled.ok()
    }

    async fn build(&self, stack: &mut Stack, present: &[ServiceView]) -> Result<Option<Images>> {
        let built = match self.local {
            Some(local) if local.builds != Builds::None => {
                if local.builds == Builds::Asked {
                    stack.request_builds();
                }
                let mut builds = stack.builds.clone();
                if local.builds == Builds::Missing {
                    builds = build::missing(self.client, builds).await?;
                }
                let building = Building {
                    style: local.style,
                    is_trial: local.is_dry_run,
                    is_checkout: local.folder.is_checkout,
                    is_asked: local.builds == Builds::Asked,
                };
                Some(build::images(self.client, (stack, &builds), present, building).await?)
            }
            _ => None,
        };
        waits_for("the registries of the images have not answered yet");
        Ok(built)
    }
}
