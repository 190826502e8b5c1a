//! The command `system df`.

use rswarm_api::pb;

use super::image::build;
use super::volume;
use crate::args::prune::Df;
use crate::client::Client;
use crate::errors::Result;
use crate::output::out;
use crate::render::df::{Usage, summary, verbose};

pub async fn run(client: &Client, args: &Df) -> Result<()> {
    let request = pb::ContainersRequest { all: true, size: true, ids: Vec::new() };
    let usage = Usage {
        containers: client.list_containers(request).await?,
        images: client.node(pb::Empty {}, async |mut c, r| c.list_images(r).await).await?.images,
        volumes: client.node(pb::Empty {}, async |mut c, r| c.measure_volumes(r).await).await?.volumes,
        build_cache: build::cache(client).await?,
        used: volume::used(client).await?,
    };
    out(&if args.verbose { verbose(&usage)? } else { summary(&usage, args.format.as_deref())? })
}
