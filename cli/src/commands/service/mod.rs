//! The `service` commands that show or remove services.

pub(super) mod change;
pub(super) mod logs;
pub(super) mod placement;

use rswarm_api::pb;
use rswarm_client::lists::networks_of;
use rswarm_types::sort::SortExt;

use super::{list_tasks, names_for, service_named, some_networks, some_services};
use crate::args::Lazy;
use crate::args::service::{Inspect, Ls, Ps, Rm, Service};
use crate::client::{Client, reference};
use crate::errors::{Error, Result};
use crate::filter::Filters;
use crate::human::now;
use crate::output::{line, out};
use crate::view::ServiceView;
use crate::{docker_json, inspect, render};

pub async fn run(client: &Client, command: Service) -> Result<()> {
    match command {
        Service::Create(Lazy(args)) => change::create(client, *args).await,
        Service::Ls(args) => ls(client, args).await,
        Service::Inspect(args) => inspect(client, args).await,
        Service::Ps(args) => ps(client, args).await,
        Service::Update(Lazy(args)) => change::update(client, *args).await,
        Service::Promote(args) => change::promote(client, &args.service, &args.wait).await,
        Service::Rollback(args) => {
            change::rollback(client, &args.service, args.to, &args.consent.accept_data, &args.wait).await
        }
        Service::Scale(args) => change::scale(client, args).await,
        Service::Rebalance(args) => placement::rebalance(client, args).await,
        Service::Rm(args) => rm(client, args).await,
        Service::Logs(args) => logs::run(client, args).await,
    }
}

async fn ls(client: &Client, args: Ls) -> Result<()> {
    let filters = Filters::parse(&args.filter, &ServiceView::FILTERS)?;
    let services = some_services(client, filters.service_request()).await?;
    out(&render::service::listing(services, &filters)?.show(&args.list)?)
}

async fn inspect(client: &Client, args: Inspect) -> Result<()> {
    let (mut found, mut missing) = (Vec::new(), Vec::new());
    for name in &args.services {
        match service_named(client, name).await {
            Ok(view) => found.push(view),
            Err(error) => missing.push(error),
        }
    }
    let networks = some_networks(client, networks_of(&found, &[])).await?;
    if args.inspect.pretty {
        let pages: Vec<String> =
            found.iter().map(|view| render::pretty_service::text(view, &networks, now())).collect();
        out(&pages.join("\n"))?;
        return Error::gather(missing);
    }
    let found = found.iter().map(|view| docker_json::service(&view.service, &networks)).collect();
    inspect::print(found, missing, args.inspect.format.as_deref())
}

async fn ps(client: &Client, args: Ps) -> Result<()> {
    if args.tasks.explain {
        let of = |service| pb::ListTasksRequest { service, ..Default::default() };
        return placement::explain(client, args.services.into_iter().map(of)).await;
    }
    let filters = Filters::parse(&args.tasks.filter, &render::task::FILTERS)?;
    let (mut tasks, mut missing) = (Vec::new(), Vec::new());
    for name in &args.services {
        let request = pb::ListTasksRequest { service: name.clone(), ..Default::default() };
        match list_tasks(client, request).await {
            Ok(more) => tasks.extend(more),
            Err(error) => missing.push(error),
        }
    }
    tasks.order_by_key(|task| task.id);
    tasks.dedup_by_key(|task| task.id);
    if missing.len() < args.services.len() {
        let (nodes, filters) = names_for(client, &tasks, &filters, &render::task::FILTERS).await?;
        let mut shown = render::task::Shown::new(&args.tasks, &nodes);
        // Docker prints full ids with `--quiet`, and scripts pass them to other commands.
        shown.no_trunc |= args.tasks.list.quiet;
        out(&render::task::listing(tasks, &filters, shown)?.show(&args.tasks.list)?)?;
    }
    Error::gather(missing)
}

async fn rm(client: &Client, args: Rm) -> Result<()> {
    let mut failed = Vec::new();
    for name in &args.services {
        match client.change(reference(name), async |mut c, r| c.remove_service(r).await).await {
            Ok(_) => line(name)?,
            Err(error) => failed.push(error),
        }
    }
    Error::gather(failed)
}
