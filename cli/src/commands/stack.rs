//! The `stack` commands.

pub use super::stack_deploy::{Deployment, send, specs_of, tell};
pub use super::stack_files::{compose_files, config, file_errors, folder, login, read, with_files};
pub use super::stack_list::tasks_of;
pub use super::stack_remove::{gone, rm, until_ended};
use super::{access, compose, stack_commit, stack_data, stack_git, stack_history, stack_list, stack_source};
use crate::args::stack::Stack;
use crate::client::Client;
use crate::errors::{Error, Result};

pub async fn run(client: &Client, command: Stack) -> Result<()> {
    match command {
        Stack::Deploy(args) => match &args.git.git {
            Some(url) => stack_git::follow(client, &args, url).await,
            None => {
                let mut deployment = Deployment::of(&args.wanted, args.wait)?;
                deployment.options.rolls_back_on_failure = args.rollback_on_failure;
                Deployment { is_dry_run: args.dry_run, ..deployment }.run(client).await
            }
        },
        Stack::Source(args) => stack_source::source(client, args).await,
        Stack::Edit(args) => stack_source::edit(client, args).await,
        Stack::Sync(args) => stack_git::sync(client, args).await,
        Stack::Unfollow(args) => stack_git::unfollow(client, &args.stack).await,
        Stack::Diff(args) => {
            let deployment = Deployment { is_dry_run: true, ..Deployment::of(&args.wanted, Default::default())? };
            match deployment.plan(client).await? {
                true => Err(Error::Differs),
                false => Ok(()),
            }
        }
        // `commands::run` has already handled these two, which must answer without a daemon.
        Stack::DeployCommit => stack_commit::serve(client.host()).await,
        Stack::Config(args) => config(&args),
        Stack::History(args) => stack_history::history(client, args).await,
        Stack::Rollback(args) => stack_history::rollback(client, args).await,
        Stack::Data(args) => stack_data::list(client, &args).await,
        Stack::Backup(args) => stack_data::backup(client, &args).await,
        Stack::Restore(args) => super::stack_restore::restore(client, &args).await,
        Stack::Move(args) => stack_data::move_to(client, &args).await,
        Stack::Run(args) => compose::run_in_stack(client, &args.stack, &args.run).await,
        Stack::Stop(args) => compose::stop(client, &compose::Project::named(&args.stack), &args.stop).await,
        Stack::Start(args) => compose::start(client, &compose::Project::named(&args.stack), &args.start).await,
        Stack::Allow(args) => access::allow(client, &args).await,
        Stack::Ls(args) => stack_list::ls(client, args).await,
        Stack::Ps(args) => stack_list::ps(client, args).await,
        Stack::Services(args) => stack_list::stack_services(client, args).await,
        Stack::Rm(args) => rm(client, args).await,
    }
}
