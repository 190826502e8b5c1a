//! `unlock`, `unlock-key`, and the messages of other commands about autolock.

use std::io::IsTerminal as _;

use rswarm_api::pb;

use crate::args::cluster::{Unlock, UnlockKey};
use crate::client::Client;
use crate::errors::{Error, Result};
use crate::output::{line, note, out};
use crate::patience::waits_for;
use crate::secret;

pub async fn unlock(client: &Client, _: Unlock) -> Result<()> {
    let info = client.info().await?;
    match info.swarm_state.as_str() {
        "locked" => {}
        "inactive" => return Err(Error::NoManager("this node is not part of a swarm".into())),
        _ => return Err(Error::Conflict("swarm is not locked".into())),
    }
    let text = match std::io::stdin().is_terminal() {
        true => secret::ask("Enter unlock key: ", "give the key there")?,
        false => secret::read_line()?,
    };
    let client = client.waiting_for("the manager starts".into());
    client.node(pb::UnlockKey { text, ..Default::default() }, async |mut c, r| c.unlock(r).await).await.map(drop)
}

pub async fn unlock_key(client: &Client, args: UnlockKey) -> Result<()> {
    if args.rotate {
        let cluster = client.read(pb::Empty {}, async |mut c, r| c.get_cluster(r).await).await?;
        let spec = cluster.spec.unwrap_or_default();
        if !spec.autolock {
            return Err(Error::Failed("cannot rotate because autolock is not turned on".into()));
        }
        let version = cluster.meta.unwrap_or_default().version;
        let request = pb::UpdateClusterRequest { version, spec: Some(spec), rotate_unlock_key: true };
        client.change(request, async |mut c, r| c.update_cluster(r).await).await?;
        if !args.quiet {
            line("Successfully rotated manager unlock key.\n")?;
        }
    }
    let keys = keys(client).await?;
    let former = format!("previous key, for managers that were off when it changed: {}", keys.former);
    if keys.text.is_empty() {
        let more = if keys.former.is_empty() { String::new() } else { format!("\n       {former}") };
        return Err(Error::Failed(format!("no unlock key is set{more}")));
    }
    if args.quiet {
        line(&keys.text)?;
    } else {
        say_how_to_unlock(&keys.text)?;
        if !keys.former.is_empty() {
            line(&format!("\n{former}"))?;
        }
    }
    if args.rotate { apply(client, true).await } else { Ok(()) }
}

/// Waits until the managers have applied the cluster's autolock setting to the keys on their disks. Prints a warning
/// with the managers that have not done so yet.
///
/// Call this only after printing the key. Otherwise, a power failure in between could leave locked managers whose key
/// nobody knows.
pub async fn apply(client: &Client, is_locked: bool) -> Result<()> {
    waits_for("the managers write their keys to disk");
    let pending = client.daemon().apply_autolock().await.map_err(|status| client.explain(status))?;
    if pending.is_empty() {
        return Ok(());
    }
    let pending: Vec<String> = pending.iter().map(|manager| format!("{} ({})", manager.name, manager.reason)).collect();
    let what = match is_locked {
        true => "this key does not lock these managers yet",
        false => "these managers may still be locked with the old key",
    };
    note(&format!(
        "warning: {what}: {}\n         they update themselves as soon as they reach the other managers\n",
        pending.join(", ")
    ));
    Ok(())
}

pub async fn keys(client: &Client) -> Result<pb::UnlockKey> {
    client.read(pb::Empty {}, async |mut c, r| c.get_unlock_key(r).await).await
}

/// Prints the unlock key, which managers need after a restart from now on.
pub async fn say_key(client: &Client) -> Result<()> {
    say_how_to_unlock(&keys(client).await?.text)
}

/// After a restore, prints the unlock key if the cluster uses autolock, and locks the new manager's disk with it.
pub async fn restored(client: &Client) -> Result<()> {
    let key = keys(client).await?.text;
    if key.is_empty() {
        return Ok(());
    }
    out("\n")?;
    say_how_to_unlock(&key)?;
    apply(client, true).await
}

fn say_how_to_unlock(key: &str) -> Result<()> {
    out(&format!(
        "To unlock a swarm manager after it restarts, run the `rswarm unlock`\n\
         command and provide the following key:\n\n    {key}\n\n\
         Remember to store this key in a password manager, since without it you\n\
         will not be able to restart the manager.\n"
    ))
}
