//! Plays thousands of workers that run no containers. `cluster-tests/src/scale/` starts and controls it.

mod fleet;
mod gossip;
mod host;
mod link;
mod node;

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::SocketAddr;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use clap::Parser;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use rswarm_hollow::Request;
use tokio::runtime::{Builder, Runtime};

use self::fleet::Fleet;

/// Time in which a client must write its request and read the answer.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(30);

/// Play workers that run no containers
#[derive(Parser)]
#[command(name = "hollow")]
struct Arguments {
    /// Unix socket for requests
    #[arg(long)]
    socket: PathBuf,
    /// Join token for workers
    #[arg(long)]
    token: String,
    /// Number of workers that keep all their orders and run the real agent
    #[arg(long)]
    complete: u32,
    /// Addresses of the managers
    #[arg(required = true)]
    managers: Vec<SocketAddr>,
}

fn main() -> Result<()> {
    let Arguments { socket, token, complete, managers } = Arguments::parse();
    let (_, open_files) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, open_files, open_files)?;
    // Complete workers decode large tables, which would delay the heartbeats of all others on the same thread.
    let (for_thin, for_complete) = (one_thread("thin")?, one_thread("complete")?);
    let runtimes = [for_thin.handle().clone(), for_complete.handle().clone()];
    let fleet = Fleet::new(token, managers, complete, open_files, runtimes);
    gossip::start(Arc::clone(&fleet))?;
    let listener = UnixListener::bind(&socket).with_context(|| format!("cannot listen at {}", socket.display()))?;
    loop {
        let (mut client, _) = listener.accept()?;
        if let Err(error) = serve(&fleet, &mut client) {
            eprintln!("cannot answer a request: {error:#}");
            // The client shows an answer that is not JSON as an error. Writing fails if the client is gone.
            let _ = write!(client, "{error:#}");
        }
    }
}

/// Returns a runtime with one thread. With more, the threads would spend much of their time waking each other.
fn one_thread(name: &str) -> Result<Runtime> {
    Ok(Builder::new_multi_thread().worker_threads(1).thread_name(name).enable_all().build()?)
}

fn serve(fleet: &Arc<Fleet>, client: &mut UnixStream) -> Result<()> {
    client.set_read_timeout(Some(CLIENT_TIMEOUT))?;
    client.set_write_timeout(Some(CLIENT_TIMEOUT))?;
    let mut line = String::new();
    BufReader::new(&*client).read_line(&mut line)?;
    let answer = match serde_json::from_str(&line)? {
        Request::Grow(nodes) => {
            fleet.grow(nodes)?;
            b"null".to_vec()
        }
        Request::Count(numbers) => serde_json::to_vec(&fleet.count(&numbers))?,
        Request::View(number) => serde_json::to_vec(&fleet.node(number).and_then(|node| node.view()))?,
        Request::Unreachable(numbers) => {
            fleet.set_unreachable(numbers);
            b"null".to_vec()
        }
        Request::Lateness => serde_json::to_vec(&fleet.take_lateness_ms())?,
    };
    Ok(client.write_all(&answer)?)
}
