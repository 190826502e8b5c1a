//! Deploys a file with the clients' real `prepare`, from a folder on the first host's simulated disk.

use std::convert::Infallible;
use std::io;
use std::path::{Path, PathBuf};

use rswarm_client::Daemon;
use rswarm_client::deploy::{Caller, Folder, Lookup, Options, Project, Reason, prepare};
use rswarm_client::view::ServiceView;
use rswarm_stack::{ComposeFile, Found, Home};
use rswarm_types::source::StackSource;
use rswarm_types::stack::Starting;
use tonic::Status;

use super::Simulated;
use crate::sequences::{Deploy, File, TARGET, Typed, Way};

const FILE_NAME: &str = "compose.yml";

/// The command line on the host with the projects.
pub(super) struct CommandLine<'a> {
    pub stage: &'a Simulated,
    /// An admin deploys a folder, so the stack's home may mount that very folder.
    pub is_local: bool,
}

impl Caller for CommandLine<'_> {
    type Error = Infallible;

    fn look(&self, _: &Path, path: &Path) -> io::Result<Found> {
        let exists = self.stage.storage.has_path(self.stage.desk().id, path);
        Ok(if exists { Found::Folder } else { Found::Nothing })
    }

    /// Each project has a parent folder of its own, in which it stays when it is renamed.
    fn origin(&self, folder: &Path) -> rswarm_types::stack::ProjectOrigin {
        let [folder, identity] = [folder, folder.parent().unwrap_or(folder)].map(|path| path.display().to_string());
        rswarm_types::stack::ProjectOrigin { host: self.stage.desk().description().hostname, folder, identity }
    }

    fn pack(&self, _: &Path, _: &[PathBuf]) -> io::Result<Vec<u8>> {
        Ok(b"an empty folder".to_vec())
    }

    async fn locate(&mut self, home: Option<&mut Home>, _: &[ServiceView]) -> Result<(), Infallible> {
        if let Some(home) = home {
            home.is_here = self.is_local && home.node == self.stage.desk().node();
        }
        Ok(())
    }
}

/// The dashboard.
pub(super) struct Browser;

impl Caller for Browser {
    type Error = Infallible;
}

impl Simulated {
    /// Returns the notes and warnings of a deploy.
    pub(super) async fn deploy(&self, deploy: &Deploy, typed: &Typed) -> Result<Vec<String>, Status> {
        let daemon = self.daemon(typed.is_deployer)?;
        let options = Options {
            stack: deploy.stack().into(),
            compose: deploy.file.is_compose
                && matches!(deploy.way, Way::Up | Way::UpAsShop | Way::WithBackup | Way::Upload),
            backup: (deploy.way == Way::WithBackup).then(|| TARGET.into()),
            prune: true,
            lookup: Some(Lookup::Never),
            accept_data: typed.accepted.clone(),
            has_folder_name: deploy.way == Way::Up,
            starting: if matches!(deploy.way, Way::Upload | Way::Edit) { Starting::Keep } else { Starting::All },
            ..Options::default()
        };
        let project = self.project(&daemon, deploy).await?;
        let prepared = if deploy.way == Way::Upload {
            Box::pin(prepare(&daemon, &project, &options, &mut Browser)).await
        } else {
            let is_local = !typed.is_deployer && matches!(project, Project::Folder(_));
            Box::pin(prepare(&daemon, &project, &options, &mut CommandLine { stage: self, is_local })).await
        };
        let prepared = prepared.map_err(|refused| refusal(refused.reason))?;
        let answer = daemon.change(prepared.change, |mut c, r| c.deploy_stack(r)).await?;
        Ok([prepared.notes, answer.warnings].concat())
    }

    async fn project(&self, daemon: &Daemon, deploy: &Deploy) -> Result<Project, Status> {
        let (bytes, env) = (deploy.file.text().into_bytes(), File::variables());
        match deploy.way {
            Way::StackDeploy | Way::Up | Way::UpAsShop | Way::WithBackup => {
                let dir = format!("/{}", deploy.folder);
                self.storage.create_path(self.desk().id, &format!("{dir}/{FILE_NAME}"));
                let files = vec![ComposeFile { path: FILE_NAME.into(), dir: dir.into(), bytes }];
                Ok(Project::Folder(Folder { files, env, ..Folder::default() }))
            }
            Way::Upload => Ok(Project::Upload(StackSource {
                compose: vec![FILE_NAME.into()],
                files: [(FILE_NAME.into(), bytes)].into(),
                variables: env,
                ..StackSource::default()
            })),
            Way::Edit => {
                let mut kept = daemon.stack_source(deploy.stack(), 0, false).await?;
                let name = kept.source.compose.first().cloned().unwrap_or_default();
                kept.source.files.insert(name, bytes);
                Ok(Project::Stored { source: kept.source, basis: kept.basis })
            }
            way @ (Way::ToVolume | Way::Follow | Way::Sync) => panic!("only real hosts have {way:?}"),
        }
    }
}

pub(super) fn refusal(reason: Reason<Infallible>) -> Status {
    let lines: Vec<String> = match reason {
        Reason::Files(errors) => errors.iter().map(ToString::to_string).collect(),
        Reason::Cluster(all) => all.iter().map(|status| status.message().to_owned()).collect(),
    };
    Status::failed_precondition(lines.join("\n"))
}
