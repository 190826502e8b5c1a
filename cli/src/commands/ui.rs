//! The command `ui`, which serves the dashboard on this machine.

use std::io::{self, IsTerminal as _};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use rswarm_dashboard::Dashboard;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::net::TcpListener;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::args::ui::Ui;
use crate::browser::{Browser, Redirect};
use crate::client::Client;
use crate::enter::Signals;
use crate::errors::{Error, Result};
use crate::output::{line, note};
use crate::patience::hush;

/// A fixed port lets the browser keep the page's settings, which it stores for each origin.
const PORT: u16 = 7_380;
/// Time for a browser to start and to read the file with its link.
const BROWSER_START: Duration = Duration::from_secs(60);

pub async fn run(client: &Client, args: &Ui) -> Result<()> {
    let wanted = args.listen.as_deref().map(address).transpose()?;
    // SSH asks its questions now, and a wrong token or host fails here instead of in the browser.
    client.brief_info().await?;
    let listener = listen(wanted).await?;
    let address = listener.local_addr().map_err(failed)?;
    let dashboard = Dashboard::local(client.daemon().clone(), address).map_err(failed)?;
    let (mut signals, stop) = (Signals::ends()?, CancellationToken::new());
    hush();
    if !address.ip().is_loopback() {
        note(
            "warning: this address has no TLS, so anybody who can read its traffic gets your rights\n         for other people, use: rswarm swarm update --ui-domain NAME\n",
        );
    }
    let mut serving = pin!(Arc::clone(&dashboard).serve(listener, stop.clone()));
    let links = async {
        let browser = Browser::find().filter(|_| !args.no_open);
        tokio::try_join!(print_links(&dashboard, address, browser.is_some()), open(browser.as_ref(), &dashboard))?;
        std::future::pending::<Result<()>>().await
    };
    // Cancel safe: the command ends after the first branch, and the server is kept until it has stopped.
    let result = tokio::select! {
        () = &mut serving => return Err(Error::Failed("the dashboard's server has stopped".into())),
        result = links => result,
        _ = signals.next() => Ok(()),
    };
    stop.cancel();
    serving.await;
    result
}

fn failed(error: io::Error) -> Error {
    Error::Failed(format!("cannot serve the dashboard: {error}"))
}

/// Parses `[IP:]PORT`.
fn address(text: &str) -> Result<SocketAddr> {
    let port = text.strip_prefix("localhost:").unwrap_or(text).parse::<u16>();
    port.map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, port))).or_else(|_| text.parse()).map_err(|_| {
        Error::Usage(format!("invalid --listen \"{text}\"\n       allowed: [IP:]PORT, e.g. 9000 or [::1]:9000"))
    })
}

async fn listen(wanted: Option<SocketAddr>) -> Result<TcpListener> {
    let address = wanted.unwrap_or((Ipv4Addr::LOCALHOST, PORT).into());
    let is_taken = |error: &io::Error| error.kind() == io::ErrorKind::AddrInUse;
    let bound = match TcpListener::bind(address).await {
        Err(error) if is_taken(&error) && wanted.is_none() => TcpListener::bind(SocketAddr::new(address.ip(), 0)).await,
        bound => bound,
    };
    bound.map_err(|error| {
        let text = format!("cannot listen on {address}: {error}\n       choose another address with --listen");
        if is_taken(&error) { Error::Conflict(text) } else { Error::Failed(text) }
    })
}

/// Prints a link, and another one for each line on standard input.
async fn print_links(dashboard: &Dashboard, address: SocketAddr, has_browser: bool) -> Result<()> {
    if !has_browser && address.ip().is_loopback() && std::env::var_os("SSH_CONNECTION").is_some() {
        let port = address.port();
        note(&format!("For the browser on your own machine, run there: ssh -N -L {port}:{address} THIS-HOST\n"));
    }
    note(
        "The dashboard runs until you press Ctrl-C. Each link works once, within an hour; press Enter for another one.\n",
    );
    line(&dashboard.link().map_err(failed)?)?;
    // The kernel stops a job in the background that reads from its terminal.
    let is_in_background =
        rustix::termios::tcgetpgrp(io::stdin()).is_ok_and(|group| group != rustix::process::getpgrp());
    if io::stdin().is_terminal() && is_in_background {
        return Ok(());
    }
    let mut lines = BufReader::new(tokio::io::stdin()).lines();
    // The dashboard keeps running without standard input.
    while let Ok(Some(_)) = lines.next_line().await {
        line(&dashboard.link().map_err(failed)?)?;
    }
    Ok(())
}

/// Opens a link of its own, so that the printed one still works if the browser fails.
async fn open(browser: Option<&Browser>, dashboard: &Dashboard) -> Result<()> {
    let Some(browser) = browser else { return Ok(()) };
    // Browsers from Snap packages cannot read /tmp or hidden folders.
    let home = std::env::var_os("HOME").map(PathBuf::from).filter(|home| home.is_absolute());
    let redirect = Redirect::new(&home.unwrap_or_else(std::env::temp_dir), &dashboard.link().map_err(failed)?);
    match redirect.and_then(|redirect| browser.open(redirect.path().as_os_str()).map(|()| redirect)) {
        Ok(_redirect) => sleep(BROWSER_START).await,
        Err(error) => note(&format!("warning: cannot open a browser: {error}\n")),
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_alone_means_the_loopback_interface() {
        for (text, expected) in [("9000", "127.0.0.1:9000"), ("localhost:0", "127.0.0.1:0"), ("[::1]:80", "[::1]:80")] {
            assert_eq!(address(text).unwrap().to_string(), expected);
        }
        for text in ["", ":9000", "70000", "127.0.0.1", "ui.test:80"] {
            assert_eq!(address(text).unwrap_err().code(), 2, "{text}");
        }
    }

    #[tokio::test]
    async fn a_chosen_port_is_never_replaced_by_another() {
        let taken = listen(Some(address("0").unwrap())).await.unwrap();
        assert_eq!(listen(Some(taken.local_addr().unwrap())).await.unwrap_err().code(), 4);
    }
}
