//! Holds the floating addresses that the managers have given to this node.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use rswarm_overlay::floating::{self, LIFETIME_S, LOOPBACK, Lan};
use rswarm_types::floating::AddressReport;
use rswarm_types::session::Leaving;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_util::sync::CancellationToken;

use crate::shared::Shared;

/// Time between two renewals and announcements, and between two attempts after an error.
const PERIOD: Duration = Duration::from_secs(10);
const _: () = assert!(3 * PERIOD.as_secs() <= LIFETIME_S as u64);
/// A new holder announces itself this often in a row, because single packets get lost.
const FIRST_ANNOUNCEMENTS: u32 = 3;
const FIRST_PERIOD: Duration = Duration::from_secs(1);
const HOOK_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum number of characters of a hook's error message.
const HOOK_WORDS_MAX: usize = 300;

/// The floating addresses in the node's orders.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ordered {
    pub addresses: Vec<IpAddr>,
    /// Log index of the orders that last changed the list or began a session; 0 = the list comes from the ledger.
    pub since: u64,
}

/// Follows the orders until `stop` is cancelled. The addresses outlive only a restart of the daemon.
pub async fn keep(shared: Arc<Shared>, hook: Option<PathBuf>, stop: CancellationToken) {
    let (mut orders, mut holders) = (shared.floating.subscribe(), JoinSet::new());
    let mut held: BTreeMap<IpAddr, tokio::task::AbortHandle> = BTreeMap::new();
    loop {
        let Ordered { addresses, since } = orders.borrow_and_update().clone();
        for (address, holder) in held.extract_if(.., |address, _| !addresses.contains(address)) {
            holder.abort();
            while !holder.is_finished() {
                holders.join_next().await;
            }
            release(&shared, address);
        }
        // Another node may have got an address while this host was off, so the ledger only keeps what the kernel has.
        let is_kept = |address| floating::present().is_ok_and(|all| all.iter().any(|(_, own)| *own == address));
        for address in addresses {
            if held.get(&address).is_none_or(|holder| holder.is_finished()) && (since > 0 || is_kept(address)) {
                held.insert(address, holders.spawn(hold(Arc::clone(&shared), address, hook.clone())));
            }
        }
        while holders.try_join_next().is_some() {}
        if !matches!(stop.run_until_cancelled(orders.changed()).await, Some(Ok(()))) {
            break;
        }
    }
    holders.shutdown().await;
    if *shared.leaving.borrow() != Some(Leaving::Restart) {
        held.into_keys().for_each(|address| release(&shared, address));
    }
}

fn release(shared: &Shared, address: IpAddr) {
    match floating::remove(address) {
        Ok(()) => tracing::info!(%address, "gave up a floating address"),
        Err(error) => tracing::warn!(%address, %error, "cannot remove a floating address; it ends by itself"),
    }
    shared.description.send_modify(|own| own.floating.retain(|report| report.address != address));
}

fn report(shared: &Shared, address: IpAddr, problem: String) {
    let report = AddressReport { address, problem };
    shared.description.send_if_modified(|own| {
        let is_news = !own.floating.contains(&report);
        if is_news {
            tracing::info!(%address, problem = report.problem, "took a floating address");
            own.floating.retain(|other| other.address != address);
            own.floating.push(report);
        }
        is_news
    });
}

fn has_session(shared: &Shared) -> bool {
    shared.news.borrow().connected.is_some() && shared.floating.borrow().since > 0
}

/// Holds an address until this node has lost its managers and hears its successor.
async fn hold(shared: Arc<Shared>, address: IpAddr, hook: Option<PathBuf>) {
    loop {
        let result = match &hook {
            Some(hook) => hold_at_provider(&shared, address, hook).await,
            None => hold_in_lan(&shared, address).await,
        };
        match result {
            Ok(()) => return release(&shared, address),
            Err(error) => report(&shared, address, error.to_string()),
        }
        sleep(PERIOD).await;
    }
}

async fn hold_in_lan(shared: &Shared, address: IpAddr) -> io::Result<()> {
    let interface =
        floating::interface_for(address)?.ok_or_else(|| io::Error::other("no interface is in its subnet"))?;
    let (lan, mut quick) = (Lan::open(interface, address)?, FIRST_ANNOUNCEMENTS);
    loop {
        floating::put(interface, address)?;
        // Without managers, this node cannot know whether it has a successor.
        if has_session(shared) {
            lan.announce()?;
            quick = quick.saturating_sub(1);
        }
        report(shared, address, String::new());
        let announced = Instant::now();
        let period = if quick > 0 { FIRST_PERIOD } else { PERIOD };
        if let Ok(heard) = timeout(period, lan.claimed()).await {
            heard?;
            if !has_session(shared) {
                return Ok(());
            }
            // The managers have chosen this node, so it announces the address again. The former holder then gives it up.
            sleep_until(announced + FIRST_PERIOD).await;
        }
    }
}

/// The provider sends the address's packets to one node, so nothing is announced, and a former holder does no harm.
/// Each new session calls the hook again, because another node may have had the address meanwhile.
async fn hold_at_provider(shared: &Shared, address: IpAddr, hook: &Path) -> io::Result<()> {
    let renewing = async {
        loop {
            if let Err(error) = floating::put(LOOPBACK, address) {
                return error;
            }
            sleep(PERIOD).await;
        }
    };
    let calling = async {
        let mut orders = shared.floating.subscribe();
        loop {
            orders.mark_unchanged();
            if !has_session(shared) {
                sleep(FIRST_PERIOD).await;
                continue;
            }
            let problem = call(hook, address).await.err().unwrap_or_default();
            report(shared, address, problem.clone());
            if !problem.is_empty() {
                sleep(PERIOD).await;
            } else if orders.changed().await.is_err() {
                return;
            }
        }
    };
    tokio::select! {
        biased;
        error = renewing => Err(error),
        () = calling => Ok(()),
    }
}

async fn call(hook: &Path, address: IpAddr) -> Result<(), String> {
    let mut command = tokio::process::Command::new(hook);
    command.arg(address.to_string()).stdin(Stdio::null()).kill_on_drop(true);
    let output = timeout(HOOK_TIMEOUT, command.output()).await;
    let output = output.map_err(|_| format!("the address-hook did not end within {HOOK_TIMEOUT:?}"))?;
    let output = output.map_err(|error| format!("cannot start the address-hook {}: {error}", hook.display()))?;
    if output.status.success() {
        return Ok(());
    }
    // Viewers see this report, and the hook's words may contain the provider's token.
    let words: String = String::from_utf8_lossy(&output.stderr).trim().chars().take(HOOK_WORDS_MAX).collect();
    tracing::warn!(%address, words, "the address-hook has failed; retrying");
    Err(format!("the address-hook has failed ({}); the daemon's log has its words", output.status))
}
