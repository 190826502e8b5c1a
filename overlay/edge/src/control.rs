//! Messages between the daemon and an edge process, in netd's frames on a Unix socket.
//!
//! A replaced process runs for up to a day, so a daemon must be able to talk to the edge of the previous release.

use std::path::{Path, PathBuf};

use prost::Message as _;
use rswarm_api::pb;
use rswarm_api::wire::Wire as _;
use rswarm_types::edge::table::EdgeTable;
use serde::{Deserialize, Serialize};

use crate::access_log::{Page, Query};
use crate::counts::{Counts, SplitCounts};
use crate::endpoints::Endpoints;
use crate::proxy::Port;

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Request {
    Hello,
    /// The result of [`encode_table`] in Base64.
    Table(String),
    Endpoints(Endpoints),
    /// Replaces the listening sockets. The edge answers, receives the descriptors, and answers again.
    Listen(Vec<Port>),
    /// Asks for copies of the listening sockets. The descriptors follow the response.
    GiveSockets,
    Metrics,
    /// Asks for lines of the access log.
    Log(Query),
    /// Asks for the requests of each service and task.
    Counts,
    /// Asks for the attempts at canaries and old tasks.
    SplitCounts,
    /// Asks which sleeping services need a task. The response comes when there is one.
    Wakes,
    /// Makes the process stop accepting connections, and end after its last one.
    Retire,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Response {
    Hello {
        identity: String,
        is_retired: bool,
    },
    /// The table is in use, with these problems.
    Loaded(Vec<String>),
    Sockets(usize),
    Metrics(String),
    Log(Page),
    Counts(Counts),
    SplitCounts(Vec<SplitCounts>),
    /// Ids of services.
    Wakes(Vec<String>),
    Done,
    Refused(String),
}

/// Returns the folder with the control sockets and the log, below the daemon's run folder.
pub fn folder(run_dir: &Path) -> PathBuf {
    run_dir.join("edge")
}

/// Returns the log of the process `kind`.
pub fn log(run_dir: &Path, kind: &str) -> PathBuf {
    folder(run_dir).join(format!("{kind}.log"))
}

/// Returns the logs of the edge and of the process behind the dashboard's domain.
pub fn logs(run_dir: &Path) -> [PathBuf; 2] {
    ["edge", "dashboard"].map(|kind| log(run_dir, kind))
}

/// Returns the root folder of the edge's processes.
pub fn root(run_dir: &Path) -> PathBuf {
    folder(run_dir).join("root")
}

/// Returns the control socket of a process. Each process has a higher number than those before it.
pub fn socket(run_dir: &Path, number: u64) -> PathBuf {
    folder(run_dir).join(format!("{number}.sock"))
}

/// Returns the numbers of the processes that have a control socket.
pub fn numbers(run_dir: &Path) -> Vec<u64> {
    let files = std::fs::read_dir(folder(run_dir)).into_iter().flatten().flatten();
    files.filter_map(|file| file.file_name().to_str()?.strip_suffix(".sock")?.parse().ok()).collect()
}

/// Returns a table in the format in which managers send it. The result contains private keys.
pub fn encode_table(table: &EdgeTable) -> Vec<u8> {
    table.to_pb().unwrap_or_default().encode_to_vec()
}

/// Reads the result of [`encode_table`].
///
/// # Errors
/// Describes why the bytes are not a table that this version understands.
pub fn decode_table(bytes: &[u8]) -> Result<EdgeTable, String> {
    let table = pb::EdgeTable::decode(bytes).map_err(|error| error.to_string())?;
    EdgeTable::from_pb(Some(table)).map_err(|error| error.to_string())
}
