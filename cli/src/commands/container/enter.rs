//! The commands `exec` and `attach`.

use rswarm_api::pb;
use rswarm_api::pb::enter_message::Message;
use rswarm_api::pb::enter_order::What;

use crate::args::enter::{Attach, Exec};
use crate::client::Client;
use crate::enter::{AttachOptions, ContainerCall, Keys, attach_terminal, check_terminal, result, window};
use crate::errors::{Error, Result};
use crate::files;
use crate::specs::{Surroundings, exec_order};

pub async fn exec(client: &Client, args: Exec) -> Result<()> {
    let around = Surroundings { env: &|name| std::env::var(name).ok(), read: &files::read_text };
    let (container, mut order) = exec_order(&args, &around)?;
    let keys = Keys::read(args.detach_keys.as_deref())?;
    check_terminal(order.has_input, args.tty)?;
    order.window = args.tty.then(window);
    let options = AttachOptions { has_input: order.has_input, keys, ..AttachOptions::default() };
    let mut call = ContainerCall::open(client, &container, What::Exec(order)).await?;
    let done = if args.detach {
        match call.next().await {
            Ok(Message::Started(_)) => return Ok(()),
            other => other.and_then(|_| Err(Error::Failed("the container's node sent an unexpected reply".into()))),
        }
    } else {
        attach_terminal(call, &options).await.and_then(result)
    };
    done.map_err(not_executed)
}

/// Sets Docker's exit code 126 if the command could not run. Errors about the container keep their own exit code.
fn not_executed(error: Error) -> Error {
    match error {
        Error::Failed(why) => Error::Ended { code: 126, why: Error::Failed(why).report() },
        other => other,
    }
}

pub async fn attach(client: &Client, args: Attach) -> Result<()> {
    let has_input = !args.no_stdin;
    let order = pb::AttachOrder { has_input, closes_input: false, window: Some(window()) };
    let keys = Keys::read(args.detach_keys.as_deref())?;
    let call = ContainerCall::open(client, &args.container, What::Attach(order)).await?;
    let hands_signals = args.sig_proxy.unwrap_or(true);
    attach_terminal(call, &AttachOptions { has_input, keys, hands_signals, ..AttachOptions::default() })
        .await
        .and_then(result)
}
