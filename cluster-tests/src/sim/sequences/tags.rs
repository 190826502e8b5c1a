//! The commands for the stacks whose tag moves. The manager asks the simulated registry, as it does for a stored login.

use rswarm_api::Wire as _;
use rswarm_api::pb::{self, control_api_server::ControlApi as _};
use rswarm_client::deploy::{Options, Project, prepare};
use rswarm_stack::Pull;
use rswarm_types::command::NewPayload;
use rswarm_types::parse::ImageName;
use rswarm_types::payload::Content;
use rswarm_types::registry_login::RegistryLogin;
use rswarm_types::source::StackSource;
use rswarm_types::tag::TagRecord;
use tonic::Status;

use super::deploy::{Browser, refusal};
use super::{Simulated, named, request};
use crate::sequences::tags::{PROJECT, TAG, TagVerb};

impl Simulated {
    pub(super) async fn use_tag(&self, verb: TagVerb) -> Result<Vec<String>, Status> {
        let (api, stack) = (self.api()?, verb.stack());
        match verb {
            TagVerb::Push => {
                self.store_login().await?;
                Ok(vec![self.registry.push()])
            }
            TagVerb::Pull => {
                let digest = self.registry.look_up().map_err(Status::unknown)?;
                self.registry.download(TAG).await.map_err(|failure| Status::unknown(failure.text))?;
                let pull = TagRecord { name: TAG.into(), digest, ..TagRecord::default() };
                self.daemon(false)?.record_pull(&pull).await.map(|()| Vec::new())
            }
            TagVerb::Down => Ok(api.remove_stack(named(stack, false)).await?.into_inner().warnings),
            TagVerb::RollBack => {
                let rollback = pb::StackRollback { name: stack.into(), ..Default::default() };
                Ok(api.roll_back_stack(request(rollback, false)).await?.into_inner().warnings)
            }
            TagVerb::Up | TagVerb::UpAlways | TagVerb::Deploy => self.deploy_tag(verb).await,
        }
    }

    async fn store_login(&self) -> Result<(), Status> {
        let spec = RegistryLogin { registry: "registry.test", user: "ci", stacks: "*" }.spec();
        let login = NewPayload {
            spec,
            content: Content { bytes: b"e30=".as_slice().into(), is_template: false },
            ..NewPayload::default()
        };
        match self.api()?.create_payload(request(login.to_pb(), false)).await {
            Err(error) if error.message().contains("already") || error.code() == tonic::Code::AlreadyExists => Ok(()),
            answer => answer.map(drop),
        }
    }

    async fn deploy_tag(&self, verb: TagVerb) -> Result<Vec<String>, Status> {
        let text = format!(
            "services: {{web: {{image: '{TAG}', restart: always, deploy: {{update_config: {{monitor: 1s}}}}}}}}"
        );
        let files = [("compose.yml".to_owned(), text.into_bytes())].into();
        let project =
            Project::Upload(StackSource { compose: vec!["compose.yml".into()], files, ..StackSource::default() });
        let (stack, pull) = (verb.stack(), (verb == TagVerb::UpAlways).then_some(Pull::Always));
        let (daemon, options) = (
            self.daemon(false)?,
            Options { stack: stack.into(), compose: stack == PROJECT, pull, ..Options::default() },
        );
        let prepared = Box::pin(prepare(&daemon, &project, &options, &mut Browser)).await;
        let prepared = prepared.map_err(|refused| refusal(refused.reason))?;
        daemon.change(prepared.change, |mut c, r| c.deploy_stack(r)).await?;
        Ok(prepared.notes)
    }

    /// Returns the digest of each container that runs for a stack.
    pub(super) fn digests(&self, stack: &str) -> Vec<String> {
        let running = self.cluster.hosts.iter().flat_map(|host| host.kernel.running());
        let own = running.filter(|(task, ..)| task.spec.stack() == Some(stack));
        own.map(|(task, ..)| ImageName::of(&task.spec.task.container.image).digest.unwrap_or("none".into())).collect()
    }
}
