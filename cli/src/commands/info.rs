//! The commands `info`, `version` and `ps`.

use rswarm_api::pb;
use rswarm_client::selection::{CONTAINER_FILTERS, Selection};
use rswarm_docker_api::node_info::whole_info;

use crate::args::{Ps, Show, ShowVersion};
use crate::client::Client;
use crate::errors::{Error, Result};
use crate::filter::Filters;
use crate::host::Host;
use crate::human::now;
use crate::output::{note, out};
use crate::{inspect, render};

pub async fn info(client: &Client, args: &Show) -> Result<()> {
    if let Some(format) = args.format.as_deref().filter(|format| !format.is_empty()) {
        let info = whole_info(client.daemon()).await.map_err(|status| client.explain(status))?;
        return out(&inspect::text(vec![info], Some(format))?);
    }
    let info = client.info().await?;
    out(&render::info::info_text(&info))?;
    info.warnings.iter().for_each(|warning| note(&format!("warning: {warning}\n")));
    Ok(())
}

pub async fn version(host: &Host, args: &ShowVersion) -> Result<()> {
    let server = async {
        let client = Client::connect(host).await?;
        client.info().await
    };
    let (server, failed): (_, Option<Error>) = match server.await {
        Ok(info) => (Some(info), None),
        Err(error) => (None, Some(error)),
    };
    let text = match args.format.as_deref() {
        None | Some("") => Ok(render::info::version_text(server.as_ref())),
        format => inspect::text(vec![render::info::version_json(server.as_ref())], format),
    };
    match (text, failed) {
        (text, None) => out(&text?),
        // The template may fail only because the daemon's version is missing. Report why the daemon did not answer.
        (Err(_), Some(why)) => Err(why),
        (Ok(text), Some(why)) => out(&text).and(Err(why)),
    }
}

pub async fn containers(client: &Client, args: &Ps) -> Result<()> {
    let filters = Filters::parse(&args.filter, &CONTAINER_FILTERS)?;
    let last = match (args.latest, usize::try_from(args.last)) {
        (true, _) => Some(1),
        (false, Ok(last)) if last > 0 => Some(last),
        _ => None,
    };
    let images = &match filters.has("ancestor") {
        true => client.node(pb::Empty {}, async |mut c, r| c.list_images(r).await).await?.images,
        false => Vec::new(),
    };
    // Only stopped containers have an exit code.
    let all = args.all || filters.has("exited");
    let selection = Selection { filters: &filters, all, last, images };
    // Measuring sizes takes time, so do it only if the output contains them.
    let size = args.size || args.list.format.as_deref().is_some_and(|format| format.contains(".Size"));
    let containers =
        client.list_containers(pb::ContainersRequest { all: selection.needs_stopped(), size, ids: Vec::new() }).await?;
    // The default table has no platform, and saves the call.
    let platform = &if args.list.format.is_some() { crate::platform::of_node(client).await? } else { String::new() };
    let shown = render::container::Shown { platform, no_trunc: args.no_trunc, size: args.size, now: now() };
    out(&render::container::listing(&selection.select_containers(containers)?, shown).show(&args.list)?)
}
