//! The `stack` commands.

mod addresses;
pub(super) mod build;
pub(super) mod commit;
mod copy;
pub(super) mod data;
pub(super) mod deploy;
pub(super) mod diff;
pub(super) mod files;
pub(super) mod git;
pub(super) mod history;
pub(super) mod home;
pub(super) mod list;
mod networks;
mod operation;
pub(super) mod prepare;
pub(super) mod remove;
pub(super) mod restore;
pub(super) mod source;
mod summary;
pub(super) mod swarm_import;
pub(super) mod up;

use super::{access, compose};
use crate::args::stack::Stack;
use crate::client::Client;
use crate::errors::{Error, Result};
pub use deploy::{Deployment, send, specs_of, tell};
pub use files::{compose_files, config, file_errors, folder, login, read, with_files};
pub use list::tasks_of;
pub use remove::{gone, rm, until_ended};

pub async fn run(client: &Client, command: Stack) -> Result<()> {
    match command {
        Stack::Deploy(args) => match &args.git.git {
            Some(url) => git::follow(client, &args, url).await,
            None => {
                let mut deployment = Deployment::of(&args.wanted, args.wait)?;
                deployment.options.rolls_back_on_failure = args.rollback_on_failure;
                Deployment { is_dry_run: args.dry_run, ..deployment }.run(client).await
            }
        },
        Stack::Source(args) => source::source(client, args).await,
        Stack::Edit(args) => source::edit(client, args).await,
        Stack::Sync(args) => git::sync(client, args).await,
        Stack::Unfollow(args) => git::unfollow(client, &args.stack).await,
        Stack::Diff(args) => {
            let deployment = Deployment { is_dry_run: true, ..Deployment::of(&args.wanted, Default::default())? };
            match deployment.plan(client).await? {
                true => Err(Error::Differs),
                false => Ok(()),
            }
        }
        // `commands::run` has already handled these two, which must answer without a daemon.
        Stack::DeployCommit => commit::serve(client.host()).await,
        Stack::Config(args) => config(&args),
        Stack::History(args) => history::history(client, args).await,
        Stack::Rollback(args) => history::rollback(client, args).await,
        Stack::Data(args) => data::list(client, &args).await,
        Stack::Backup(args) => data::backup(client, &args).await,
        Stack::Restore(args) => restore::restore(client, &args).await,
        Stack::Move(args) => data::move_to(client, &args).await,
        Stack::Run(args) => compose::run_in_stack(client, &args.stack, &args.run).await,
        Stack::Stop(args) => compose::stop(client, &compose::Project::named(&args.stack), &args.stop).await,
        Stack::Start(args) => compose::start(client, &compose::Project::named(&args.stack), &args.start).await,
        Stack::Allow(args) => access::allow(client, &args).await,
        Stack::Key(args) => access::key(client, args).await,
        Stack::Ls(args) => list::ls(client, args).await,
        Stack::Ps(args) => list::ps(client, args).await,
        Stack::Services(args) => list::stack_services(client, args).await,
        Stack::Rm(args) => rm(client, args).await,
    }
}
