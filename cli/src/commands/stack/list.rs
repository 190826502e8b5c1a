//! The commands `stack ls`, `stack ps` and `stack services`.

use rswarm_api::pb;
use rswarm_types::task::Task;

use crate::args::stack::{Ls, Ps, Services};
use crate::client::Client;
use crate::commands::service::placement;
use crate::commands::{list_tasks, names_for, names_of, services, services_of_stack};
use crate::errors::{Error, Result, with_list_of};
use crate::filter::Filters;
use crate::output::out;
use crate::render;

/// Keys of `stack services --filter`.
const SERVICE_FILTERS: [&str; 5] = ["id", "label", "mode", "name", "node"];

pub async fn ls(client: &Client, args: Ls) -> Result<()> {
    out(&render::stack::listing(&services(client).await?).show(&args.list)?)
}

fn nothing_found(stack: &str) -> Error {
    Error::NotFound(with_list_of("stack", format!("nothing found in stack: {stack}")))
}

pub async fn tasks_of(client: &Client, stack: &str) -> Result<Vec<Task>> {
    let request = pb::ListTasksRequest { stack: stack.to_owned(), ..Default::default() };
    list_tasks(client, request).await
}

pub async fn ps(client: &Client, args: Ps) -> Result<()> {
    let filters = Filters::parse(&args.tasks.filter, &render::task::FILTERS)?;
    let tasks = tasks_of(client, &args.stack).await?;
    if tasks.is_empty() {
        return Err(nothing_found(&args.stack));
    }
    if args.tasks.explain {
        let request = pb::ListTasksRequest { stack: args.stack, ..Default::default() };
        return placement::explain(client, [request]).await;
    }
    let (nodes, filters) = names_for(client, &tasks, &filters, &render::task::FILTERS).await?;
    let shown = render::task::Shown::new(&args.tasks, &nodes);
    out(&render::task::listing(tasks, &filters, shown)?.show(&args.tasks.list)?)
}

pub async fn stack_services(client: &Client, args: Services) -> Result<()> {
    let filters = Filters::parse(&args.filter, &SERVICE_FILTERS)?;
    let mut all = services_of_stack(client, &args.stack).await?;
    if all.is_empty() {
        return Err(nothing_found(&args.stack));
    }
    if args.filter.iter().any(|filter| filter.starts_with("node=")) {
        let tasks = tasks_of(client, &args.stack).await?;
        let nodes = names_of(client, &tasks).await?;
        all.retain(|view| {
            tasks.iter().filter(|task| task.service == view.service.id && task.is_live()).any(|task| {
                let id = task.node.map(|id| id.to_string()).unwrap_or_default();
                let name = task.node.and_then(|id| nodes.get(&id)).cloned().unwrap_or_default();
                filters.any("node", |value| !id.is_empty() && (id.starts_with(value) || name == value))
            })
        });
    }
    out(&render::service::listing(all, &filters)?.show(&args.list)?)
}
