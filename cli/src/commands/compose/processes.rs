//! The commands `top`, `stats`, `pause` and `unpause`.

use rswarm_api::pb;
use rswarm_api::pb::enter_message::Message;
use rswarm_api::pb::enter_order::What;

use super::containers::Container;
use super::project::Project;
use super::run_state::tell;
use crate::args::compose_containers::{Services, Stats};
use crate::args::inspect_running;
use crate::client::Client;
use crate::commands::container::inspect_running::watch_usage;
use crate::enter::{ContainerCall, ask};
use crate::errors::{Error, Result};
use crate::output::out;
use crate::render::stats::Watched;
use crate::table;
use crate::visible::visible;

/// Prints nothing if no container runs. Scripts use that to find out whether the project is up.
pub async fn top(client: &Client, project: &Project, args: &Services) -> Result<()> {
    let (mut lines, mut failed) = (Vec::new(), Vec::new());
    for container in running(client, project, &args.services).await? {
        let text = match processes(client, &container).await {
            Ok(text) => text,
            Err(error) => {
                failed.push(error);
                continue;
            }
        };
        let columns = text.lines().next().map_or(0, |header| header.split_whitespace().count());
        let mut rows = text.lines().map(|line| cells(line, columns));
        lines.extend(rows.next().filter(|_| lines.is_empty()).map(|header| format!("SERVICE\t#\t{header}")));
        lines.extend(rows.map(|row| format!("{}\t{}\t{row}", container.service.spec.key(), container.number())));
    }
    out(&table::align(&lines))?;
    Error::gather(failed)
}

async fn processes(client: &Client, container: &Container) -> Result<String> {
    let order = What::Processes(pb::ProcessesOrder::default());
    let (mut call, mut bytes) = (ContainerCall::open(client, &container.run_id(), order).await?, Vec::new());
    while let Message::Output(more) = call.next().await? {
        bytes.extend(more);
    }
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// Separates the columns in a line of `ps` with tabs. The last one is the command, which has spaces.
fn cells(line: &str, columns: usize) -> String {
    let words: Vec<_> = line.split_whitespace().map(visible).collect();
    let (first, command) = words.split_at(columns.saturating_sub(1).min(words.len()));
    format!("{}\t{}", first.join("\t"), command.join(" "))
}

pub async fn stats(client: &Client, project: &Project, args: Stats) -> Result<()> {
    let Stats { all, format, no_stream, no_trunc, services } = args;
    let shown = project.containers(client, &services).await?.into_iter().filter(|own| all || own.is_running());
    let watched = |own: Container| {
        let watched = Watched { asked: own.id(), id: own.id(), name: own.name(), ..Watched::default() };
        (watched, own.is_running().then(|| own.run_id()))
    };
    let args = inspect_running::Stats { all, format, no_stream, no_trunc, containers: Vec::new() };
    watch_usage(client, shown.map(watched).collect(), &args).await
}

pub async fn pause(client: &Client, project: &Project, args: &Services, is_paused: bool) -> Result<()> {
    let mut containers = running(client, project, &args.services).await?;
    containers.retain(|own| !own.service.spec.is_one_off());
    let (mut done, mut failed) = (Vec::new(), Vec::new());
    for container in &containers {
        match ask(client, &container.run_id(), What::Pause(pb::PauseOrder { wakes: !is_paused })).await {
            Ok(_) => done.push(&container.service),
            Err(error) => failed.push(Error::Failed(error.to_string().replace(&container.run_id(), &container.name()))),
        }
    }
    done.dedup_by_key(|service| service.id);
    tell(if is_paused { "Paused" } else { "Unpaused" }, &done);
    Error::gather(failed)
}

async fn running(client: &Client, project: &Project, keys: &[String]) -> Result<Vec<Container>> {
    Ok(project.containers(client, keys).await?.into_iter().filter(Container::is_running).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_stays_in_one_column() {
        assert_eq!(cells("root   17  00:00:01 sleep  999 ", 4), "root\t17\t00:00:01\tsleep 999");
    }
}
