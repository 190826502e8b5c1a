//! Commands for existing containers: `top`, `stats`, `port`, `pause`, `unpause`, `rename` and `container update`.

use std::io::IsTerminal as _;
use std::time::Duration;

use futures::stream::SelectAll;
use futures::{Stream, StreamExt as _};
use rswarm_api::Wire;
use rswarm_api::pb::enter_message::Message;
use rswarm_api::pb::enter_order::What;
use rswarm_api::pb::{self, ContainerUsage, ProcessesOrder, UsageOrder};
use rswarm_types::sort::SortExt;
use rswarm_types::spec::{PortConfig, Protocol};
use rswarm_types::task::Task;

use super::{TASKS, each};
use crate::args::container::Names;
use crate::args::inspect_running::{Port, Rename, Stats, Top, Update};
use crate::client::{Client, reference};
use crate::enter::{ContainerCall, ask};
use crate::errors::{Error, Result};
use crate::listing::ListArgs;
use crate::output::{line, out, write};
use crate::patience::hush;
use crate::render::stats::{Watched, listing};
use crate::specs::container_update;

/// Clears the screen and moves the cursor to the top left corner.
const CLEAR: &str = "\x1b[2J\x1b[H";
/// How often `stats` updates its output.
const SHOW_PERIOD: Duration = Duration::from_secs(1);
/// Maximum time to ask the managers for the id and name of a task. `stats` also works without them.
const NAMED_WITHIN: Duration = Duration::from_secs(1);

pub async fn top(client: &Client, args: Top) -> Result<()> {
    let Some((container, ps_args)) = args.container_and_options.split_first() else { return Ok(()) };
    let order = ProcessesOrder { ps_args: ps_args.to_vec() };
    let mut call = ContainerCall::open(client, container, What::Processes(order)).await?;
    while let Message::Output(bytes) = call.next().await? {
        write(&bytes)?;
    }
    Ok(())
}

pub async fn stats(client: &Client, args: Stats) -> Result<()> {
    let known = client.list_containers(pb::ContainersRequest { all: true, size: false, ids: Vec::new() }).await?;
    let names: Vec<String> = if args.containers.is_empty() {
        let shown = known.iter().filter(|container| args.all || container.state.has_process());
        shown.map(|container| container.id.to_string()).collect()
    } else {
        args.containers.clone()
    };
    let mut all = Vec::new();
    for name in names {
        let here = known.iter().find(|container| container.id.to_string() == name || container.name == name);
        let (id, shown) = match here {
            Some(container) => (container.id.to_string(), container.display_name().to_owned()),
            None => id_and_name(client, &name).await.unwrap_or_else(|| (name.clone(), name.clone())),
        };
        let runs = here.is_none_or(|container| container.state.has_process());
        all.push((Watched { asked: name.clone(), id, name: shown, ..Watched::default() }, runs.then_some(name)));
    }
    watch_usage(client, all, &args).await
}

/// Shows the usage of containers. Each one that runs comes with a name by which the cluster finds it.
pub async fn watch_usage(client: &Client, containers: Vec<(Watched, Option<String>)>, args: &Stats) -> Result<()> {
    let host_memory = client.brief_info().await?.memory;
    let (mut watched, mut samples) = (Vec::new(), SelectAll::new());
    for (place, (container, running)) in containers.into_iter().enumerate() {
        if let Some(name) = running {
            let call = ContainerCall::open(client, &name, What::Usage(UsageOrder {})).await?;
            samples.push(news(call).map(move |sample| (place, sample)).boxed());
        }
        watched.push(container);
    }
    hush();
    let list = ListArgs { format: args.format.clone(), quiet: false };
    let clears = !args.no_stream && list.is_table() && std::io::stdout().is_terminal();
    let count = samples.len();
    let mut period = tokio::time::interval(SHOW_PERIOD);
    loop {
        // CPU usage is the difference between two samples, so `--no-stream` waits for the second one.
        let is_due = tokio::select! {
            Some((place, sample)) = samples.next(), if !samples.is_empty() => {
                let one: &mut Watched = &mut watched[place];
                match sample {
                    Ok(sample) => one.before = one.last.replace(sample),
                    Err(error) if args.no_stream => return Err(error),
                    // The container has stopped. Its line stays, but without numbers.
                    Err(_) => (one.last, one.before) = (None, None),
                }
                args.no_stream && watched.iter().filter(|one| one.before.is_some()).count() == count
            }
            _ = period.tick() => !args.no_stream || count == 0,
        };
        if is_due {
            let text = listing(&watched, host_memory, args.no_trunc).show(&list)?;
            out(&if clears { format!("{CLEAR}{text}") } else { text })?;
            if args.no_stream {
                return Ok(());
            }
        }
    }
}

/// Returns the id and name of the task that the user has named by its id, name or slot.
async fn id_and_name(client: &Client, asked: &str) -> Option<(String, String)> {
    let mut control = client.daemon().control();
    let answer = tokio::time::timeout(NAMED_WITHIN, control.get_task(reference(asked))).await.ok()?.ok()?;
    let task: Task = Wire::from_pb(answer.into_inner()).ok()?;
    if asked == task.short_name() || asked == task.name() {
        return Some((task.id.to_string(), asked.to_owned()));
    }
    // The name of a service, such as `db`, can also be the start of an unrelated task's id.
    asked.starts_with(&task.id.short()).then(|| (task.id.to_string(), task.name()))
}

/// Returns the usage samples of a container. The stream ends after the first error.
fn news(call: ContainerCall) -> impl Stream<Item = Result<ContainerUsage>> + Send {
    futures::stream::unfold(Some(call), |call| async {
        let mut call = call?;
        loop {
            match call.next().await {
                Ok(Message::Usage(sample)) => return Some((Ok(sample), Some(call))),
                Ok(_) => {}
                Err(error) => return Some((Err(error), None)),
            }
        }
    })
}

pub async fn port(client: &Client, args: Port) -> Result<()> {
    let ports = ask(client, &args.container, What::Ports(pb::PortsOrder {})).await?;
    let mut ports: Vec<PortConfig> = Wire::from_pb(ports)?;
    ports.order_by_key(|port| (port.target, port.protocol.to_string()));
    let wanted = args.port.as_deref().map(read_port).transpose()?;
    let mut is_found = false;
    for port in ports {
        let at = port.address.map_or_else(|| vec!["0.0.0.0".to_owned(), "[::]".to_owned()], |ip| vec![shown(ip)]);
        for at in at {
            match wanted {
                None => line(&format!("{}/{} -> {at}:{}", port.target, port.protocol, port.published))?,
                Some(wanted) if wanted == (port.target, port.protocol) => line(&format!("{at}:{}", port.published))?,
                Some(_) => continue,
            }
            is_found = true;
        }
    }
    match args.port {
        Some(port) if !is_found => {
            Err(Error::NotFound(format!("no public port '{port}' published for {}", args.container)))
        }
        _ => Ok(()),
    }
}

/// Parses `PORT[/PROTOCOL]`.
fn read_port(text: &str) -> Result<(u16, Protocol)> {
    let (port, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
    let known = [Protocol::Tcp, Protocol::Udp, Protocol::Sctp].into_iter().find(|known| known.to_string() == protocol);
    let read = port.parse().ok().zip(known);
    read.ok_or_else(|| {
        Error::Usage(format!("invalid port \"{text}\"\n       allowed: PORT[/tcp|/udp|/sctp], e.g. 53/udp"))
    })
}

fn shown(address: std::net::IpAddr) -> String {
    if address.is_ipv6() { format!("[{address}]") } else { address.to_string() }
}

pub async fn pause(client: &Client, args: Names) -> Result<()> {
    set_paused(client, &args, true).await
}

pub async fn unpause(client: &Client, args: Names) -> Result<()> {
    set_paused(client, &args, false).await
}

async fn set_paused(client: &Client, args: &Names, is_paused: bool) -> Result<()> {
    let order = pb::PauseOrder { wakes: !is_paused };
    each(client, (&args.containers, rswarm_client::CALLS_AT_ONCE), TASKS, async |name| {
        ask(client, name, What::Pause(order)).await.map(drop)
    })
    .await
}

pub async fn rename(client: &Client, args: Rename) -> Result<()> {
    let order = pb::RenameContainerRequest { to: args.name, ..pb::RenameContainerRequest::default() };
    ask(client, &args.container, What::Rename(order)).await.map(drop)
}

pub async fn update(client: &Client, args: Update) -> Result<()> {
    let change = container_update(&args)?;
    super::warn_of_reservation(client, change.memory_reservation.unwrap_or_default()).await?;
    let update = async |name: &str| ask(client, name, What::Update(change.clone())).await.map(drop);
    each(client, (&args.containers, 1), TASKS, update).await
}
