//! The commands of Docker Compose, on a stack with Compose's meaning.

mod project;

mod one_off;
mod remove;
mod run_state;
mod up;

mod containers;
mod create;
mod enter;
mod events;
mod images;
mod list;
mod logs;
mod nodes;
mod processes;
mod volumes;
mod wait;

mod boot;
mod config;
mod link;

pub use create::until_created;
pub use images::{image_of, images_of};
pub use one_off::run_in_stack;
pub use project::Project;
pub use remove::{down, remove_owners_of_unnamed_volumes, remove_quietly, remove_volumes};
pub use run_state::{start, stop, stop_services, switch};
pub use up::deploy;

use rswarm_types::parse::parse_go_bool;

use crate::args::Addressee;
use crate::args::compose::{Compose, Verb, Version};
use crate::errors::{Error, Result};
use crate::output::{choose_ansi, note, out, send_status_to_stderr};

pub async fn run(to: &Addressee, args: Compose) -> Result<()> {
    dispatch(to, args).await.map_err(|error| match error {
        Error::Ended { .. } | Error::OutputClosed => error,
        // Compose has one exit code for all its own errors.
        other => Error::Ended { code: 1, why: other.report() },
    })
}

async fn dispatch(to: &Addressee, args: Compose) -> Result<()> {
    let ansi = if args.no_ansi { Some("never".to_owned()) } else { args.ansi };
    if let Some(warning) = args.parallel.and_then(parallel_warning) {
        note(warning);
    }
    let Compose { project: flags, progress, dry_run, verb, .. } = args;
    if dry_run && !matches!(verb, Some(Verb::Up(_) | Verb::Create(_))) {
        return Err(Error::Usage("--dry-run is supported only for up and create".into()));
    }
    let set_output = |project: &Project| {
        if let Some(when @ ("always" | "never")) = ansi.clone().or_else(|| project.variable("COMPOSE_ANSI")).as_deref()
        {
            choose_ansi(when == "always");
        }
        if project.variable("COMPOSE_STATUS_STDOUT").and_then(|text| parse_go_bool(&text)) != Some(true) {
            send_status_to_stderr();
        }
    };
    let with_files = |services: &[String]| Project::open(&flags, services).inspect(set_output);
    let with_any_files = |services: &[String]| Project::open_or_named(&flags, services).inspect(set_output);
    let running = |services: &[String]| Project::running(&flags, services).inspect(set_output);
    let connect = async || boot::connect(&to.host()?).await;
    match verb {
        None if args.shows_version => link::version(&Version::default()),
        // Scripts run the bare command to find out whether Compose is installed.
        None => out(&crate::args::command()
            .find_subcommand_mut("compose")
            .map(|own| own.render_help().to_string())
            .unwrap_or_default()),
        Some(Verb::Version(args)) => link::version(&args),
        Some(Verb::PluginMetadata) => link::describe_plugin(),
        Some(Verb::Link(args)) => link::link(&args),
        Some(Verb::Config(mut args)) => {
            let hashed = args.hash.iter().filter(|list| *list != "*").flat_map(|list| list.split(','));
            args.services.extend(hashed.map(str::to_owned));
            config::config(&with_files(&args.services)?, &args)
        }
        Some(Verb::Up(args)) => {
            args.later.refuse()?;
            let project = with_files(&args.create.deploy.services)?;
            up::up(&connect().await?, &project, &args, progress, dry_run).await
        }
        Some(Verb::Create(args)) => {
            let project = with_files(&args.deploy.services)?;
            up::create(&connect().await?, &project, &args, progress, dry_run).await
        }
        Some(Verb::Run(args)) => {
            let project = with_any_files(&[args.service().to_owned()])?;
            one_off::run(&connect().await?, &project, &args, progress).await
        }
        Some(Verb::Scale(args)) => {
            let services: Vec<String> = args.services.iter().map(|(key, _)| key.clone()).collect();
            up::scale(&connect().await?, &with_any_files(&services)?, &args, progress).await
        }
        Some(Verb::Down(args)) => down(&connect().await?, &running(&args.services)?, &args).await,
        Some(Verb::Rm(args)) => remove::rm(&connect().await?, &running(&args.services)?, &args).await,
        Some(Verb::Stop(args)) => stop(&connect().await?, &running(&args.services)?, &args).await,
        Some(Verb::Start(args)) => start(&connect().await?, &running(&args.services)?, &args).await,
        Some(Verb::Restart(args)) => {
            let project = running(&args.stop.services)?;
            if let Some(Err(error)) = (!project.has_files()).then(|| with_any_files(&args.stop.services)) {
                note(&format!("warning: containers keep their copies of the project's files: {error}\n"));
            }
            run_state::restart(&connect().await?, &project, &args).await
        }
        Some(Verb::Pause(args)) => processes::pause(&connect().await?, &running(&args.services)?, &args, true).await,
        Some(Verb::Unpause(args)) => processes::pause(&connect().await?, &running(&args.services)?, &args, false).await,
        Some(Verb::Top(args)) => processes::top(&connect().await?, &running(&args.services)?, &args).await,
        Some(Verb::Stats(args)) => processes::stats(&connect().await?, &running(&args.services)?, args).await,
        Some(Verb::Wait(args)) => wait::wait(&connect().await?, &running(&args.services)?, &args).await,
        Some(Verb::Events(args)) => events::events(&connect().await?, &running(&args.services)?, &args).await,
        Some(Verb::Volumes(args)) => volumes::list(&connect().await?, &running(&args.services)?, &args).await,
        Some(Verb::Attach(args)) => enter::attach(&connect().await?, &running(&[])?, args).await,
        Some(Verb::Export(args)) => enter::export(&connect().await?, &running(&[])?, args).await,
        Some(Verb::Commit(args)) => enter::commit(&connect().await?, &running(&[])?, args).await,
        Some(Verb::Push(args)) => images::push(&connect().await?, &with_files(&args.services)?, &args).await,
        Some(Verb::Kill(args)) => run_state::kill(&connect().await?, &running(&args.services)?, &args).await,
        Some(Verb::Exec(args)) => enter::exec(&connect().await?, &running(&[])?, args).await,
        Some(Verb::Cp(args)) => enter::copy(&connect().await?, &running(&[])?, &args).await,
        Some(Verb::Logs(args)) => logs::logs(&connect().await?, &running(&args.services)?, &args).await,
        Some(Verb::Ps(args)) => list::ps(&connect().await?, &running(&args.services)?, &args).await,
        Some(Verb::Port(args)) => list::port(&connect().await?, &running(&[])?, &args).await,
        Some(Verb::Ls(args)) => list::ls(&connect().await?, &args).await,
        Some(Verb::Images(args)) => images::list(&connect().await?, &running(&args.services)?, &args).await,
        Some(Verb::Pull(args)) => images::pull(&connect().await?, &with_files(&args.services)?, &args).await,
        Some(Verb::Build(args)) => {
            args.later.refuse()?;
            images::build(&connect().await?, &with_files(&args.services)?, &args, progress).await
        }
    }
}

/// Returns the warning for a value of `--parallel`. In Compose, only a positive number is a limit.
fn parallel_warning(limit: i32) -> Option<&'static str> {
    (limit > 0).then_some("warning: --parallel has no effect, because the cluster decides how much it does at once\n")
}

/// Returns the keys of the services in a project's files.
pub fn service_keys(flags: &crate::args::up::Project) -> Result<Vec<String>> {
    Ok(Project::open(flags, &[])?.outlined(&[])?.into_iter().map(|service| service.key.clone()).collect())
}

#[cfg(test)]
mod tests {
    use super::parallel_warning;

    #[test]
    fn only_a_limit_of_parallel_work_gets_a_warning() {
        assert!(parallel_warning(1).is_some() && parallel_warning(-1).is_none());
    }
}
