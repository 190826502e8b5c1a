//! The command `stack restore --from`, and the wait for the data of `--data-from`.

use rswarm_api::pb::stack_data_request::{Action, Refresh};

use super::{data, history, operation};
use crate::args::service_flags::WaitFlags;
use crate::args::stack_data::Restore;
use crate::client::Client;
use crate::commands::network::edge;
use crate::errors::Result;
use crate::output::line;
use crate::patience::waits_for;
use crate::volume_wait::patiently;

const CONTINUES: &str = "the cluster continues; watch it: rswarm volume ls --cluster";

/// `at` is the latest wall time of the backups.
pub async fn refresh(client: &Client, args: &Restore, from: &str, at: Option<u64>) -> Result<()> {
    let (stack, action) = (&args.stack, Action::Refresh(Refresh { from: from.to_owned(), at }));
    client.daemon().check_upgraded().await.map_err(|status| client.explain(status))?;
    waits_for("restic is listing the backups");
    if args.dry_run {
        return operation::try_out(client, stack, action).await?.notes.iter().try_for_each(|text| line(text));
    }
    let answer = operation::request(client, stack, action).await?;
    if !args.wait.detach {
        let flags = WaitFlags { quiet: args.wait.quiet, timeout: args.wait.timeout, ..WaitFlags::default() };
        patiently(
            async { operation::outcome(client, stack, answer.version, flags.quiet).await.map(drop) },
            flags.timeout,
            CONTINUES,
        )
        .await?;
        let (awaited, specs) = history::present(client, stack).await?;
        edge::converge(client, &awaited, &specs, &flags).await?;
    }
    line(stack)
}

/// Waits until the data of a deploy's copy has arrived. An earlier deploy may have begun that copy.
pub async fn await_data(client: &Client, stack: &str, flags: &WaitFlags) -> Result<()> {
    let record = data::read(client, stack).await?.record;
    let Some(copy) = record.operation.filter(|own| own.is_of_deploy && !record.restoring.is_empty()) else {
        return Ok(());
    };
    patiently(
        async { operation::outcome(client, stack, copy.began.index, flags.quiet).await.map(drop) },
        flags.timeout,
        CONTINUES,
    )
    .await
}
