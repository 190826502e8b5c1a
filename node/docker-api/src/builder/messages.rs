//! The messages of BuildKit's protocols, with only the fields that rswarm uses. The tags are those of BuildKit's `.proto`
//! files.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message;

pub type Attributes = BTreeMap<String, String>;

// Well-known types.

#[derive(Clone, PartialEq, Message)]
pub struct Empty {}

#[derive(Clone, PartialEq, Message)]
pub struct Timestamp {
    #[prost(int64, tag = "1")]
    pub seconds: i64,
    #[prost(int32, tag = "2")]
    pub nanos: i32,
}

#[derive(Clone, PartialEq, Message)]
pub struct Any {
    #[prost(string, tag = "1")]
    pub type_url: String,
    #[prost(bytes = "bytes", tag = "2")]
    pub value: Bytes,
}

/// `google.rpc.Status`.
#[derive(Clone, PartialEq, Message)]
pub struct RpcStatus {
    #[prost(int32, tag = "1")]
    pub code: i32,
    #[prost(string, tag = "2")]
    pub message: String,
    #[prost(message, repeated, tag = "3")]
    pub details: Vec<Any>,
}

/// Any message whose first field is a string that names an object.
#[derive(Clone, PartialEq, Message)]
pub struct Text {
    #[prost(string, tag = "1")]
    pub text: String,
}

/// Any message whose first field is a part of a byte stream, or a secret.
#[derive(Clone, PartialEq, Message)]
pub struct Data {
    #[prost(bytes = "bytes", tag = "1")]
    pub data: Bytes,
}

// Package `moby.buildkit.v1`.

#[derive(Clone, PartialEq, Message)]
pub struct Workers {
    #[prost(message, repeated, tag = "1")]
    pub records: Vec<Worker>,
}

#[derive(Clone, PartialEq, Message)]
pub struct Worker {
    #[prost(string, tag = "1")]
    pub id: String,
    #[prost(btree_map = "string, string", tag = "2")]
    pub labels: Attributes,
    #[prost(message, repeated, tag = "3")]
    pub platforms: Vec<Platform>,
    #[prost(message, optional, tag = "5")]
    pub version: Option<Version>,
}

#[derive(Clone, PartialEq, Message)]
pub struct Platform {
    #[prost(string, tag = "1")]
    pub architecture: String,
    #[prost(string, tag = "2")]
    pub os: String,
}

#[derive(Clone, PartialEq, Message)]
pub struct Info {
    #[prost(message, optional, tag = "1")]
    pub version: Option<Version>,
}

#[derive(Clone, PartialEq, Message)]
pub struct Version {
    #[prost(string, tag = "1")]
    pub package: String,
    #[prost(string, tag = "2")]
    pub version: String,
    #[prost(string, tag = "3")]
    pub revision: String,
}

#[derive(Clone, PartialEq, Message)]
pub struct Solve {
    #[prost(string, tag = "1")]
    pub id: String,
    #[prost(message, optional, tag = "2")]
    pub definition: Option<Definition>,
    #[prost(string, tag = "3")]
    pub old_exporter: String,
    #[prost(btree_map = "string, string", tag = "4")]
    pub old_exporter_attributes: Attributes,
    #[prost(string, tag = "5")]
    pub session: String,
    #[prost(string, tag = "6")]
    pub frontend: String,
    #[prost(btree_map = "string, string", tag = "7")]
    pub options: Attributes,
    #[prost(message, optional, tag = "8")]
    pub cache: Option<Cache>,
    #[prost(string, repeated, tag = "9")]
    pub entitlements: Vec<String>,
    #[prost(bytes = "bytes", tag = "12")]
    pub source_policy: Bytes,
    #[prost(message, repeated, tag = "13")]
    pub exporters: Vec<Typed>,
    #[prost(string, tag = "15")]
    pub policy_session: String,
    #[prost(bool, tag = "17")]
    pub has_proxy_network: bool,
}

#[derive(Clone, PartialEq, Message)]
pub struct Cache {
    #[prost(message, repeated, tag = "4")]
    pub exports: Vec<Typed>,
}

/// An exporter, or a place for the cache.
#[derive(Clone, PartialEq, Message)]
pub struct Typed {
    #[prost(string, tag = "1")]
    pub kind: String,
    #[prost(btree_map = "string, string", tag = "2")]
    pub attributes: Attributes,
}

#[derive(Clone, PartialEq, Message)]
pub struct Solved {
    #[prost(btree_map = "string, string", tag = "1")]
    pub exported: Attributes,
}

#[derive(Clone, PartialEq, Message)]
pub struct Progress {
    #[prost(message, repeated, tag = "1")]
    pub vertexes: Vec<Vertex>,
    #[prost(message, repeated, tag = "2")]
    pub statuses: Vec<VertexStatus>,
    #[prost(message, repeated, tag = "3")]
    pub logs: Vec<VertexLog>,
    #[prost(message, repeated, tag = "4")]
    pub warnings: Vec<VertexWarning>,
}

/// A step of a build.
#[derive(Clone, PartialEq, Message)]
pub struct Vertex {
    #[prost(string, tag = "1")]
    pub digest: String,
    #[prost(string, tag = "3")]
    pub name: String,
    #[prost(bool, tag = "4")]
    pub is_cached: bool,
    #[prost(message, optional, tag = "5")]
    pub started: Option<Timestamp>,
    #[prost(message, optional, tag = "6")]
    pub completed: Option<Timestamp>,
    #[prost(string, tag = "7")]
    pub error: String,
}

#[derive(Clone, PartialEq, Message)]
pub struct VertexStatus {
    #[prost(string, tag = "1")]
    pub id: String,
    #[prost(string, tag = "2")]
    pub vertex: String,
    #[prost(uint64, tag = "4")]
    pub current: u64,
    #[prost(uint64, tag = "5")]
    pub total: u64,
    #[prost(message, optional, tag = "6")]
    pub timestamp: Option<Timestamp>,
    #[prost(message, optional, tag = "7")]
    pub started: Option<Timestamp>,
    #[prost(message, optional, tag = "8")]
    pub completed: Option<Timestamp>,
}

#[derive(Clone, PartialEq, Message)]
pub struct VertexLog {
    #[prost(string, tag = "1")]
    pub vertex: String,
    #[prost(message, optional, tag = "2")]
    pub timestamp: Option<Timestamp>,
    #[prost(int64, tag = "3")]
    pub stream: i64,
    #[prost(bytes = "bytes", tag = "4")]
    pub data: Bytes,
}

#[derive(Clone, PartialEq, Message)]
pub struct VertexWarning {
    #[prost(string, tag = "1")]
    pub vertex: String,
    #[prost(int64, tag = "2")]
    pub level: i64,
    #[prost(string, tag = "3")]
    pub short: String,
    #[prost(string, repeated, tag = "4")]
    pub detail: Vec<String>,
    #[prost(message, optional, tag = "6")]
    pub source: Option<Source>,
    #[prost(message, repeated, tag = "7")]
    pub ranges: Vec<Range>,
}

#[derive(Clone, PartialEq, Message)]
pub struct DiskUsage {
    #[prost(string, repeated, tag = "1")]
    pub filters: Vec<String>,
    #[prost(int64, tag = "2")]
    pub age_ns: i64,
}

#[derive(Clone, PartialEq, Message)]
pub struct Prune {
    #[prost(string, repeated, tag = "1")]
    pub filters: Vec<String>,
    #[prost(bool, tag = "2")]
    pub all: bool,
    #[prost(int64, tag = "3")]
    pub keep_ns: i64,
    #[prost(int64, tag = "4")]
    pub reserved_space: i64,
    #[prost(int64, tag = "5")]
    pub max_used_space: i64,
    #[prost(int64, tag = "6")]
    pub min_free_space: i64,
}

#[derive(Clone, PartialEq, Message)]
pub struct UsageRecords {
    #[prost(message, repeated, tag = "1")]
    pub records: Vec<UsageRecord>,
}

#[derive(Clone, PartialEq, Message)]
pub struct UsageRecord {
    #[prost(string, tag = "1")]
    pub id: String,
    #[prost(bool, tag = "2")]
    pub is_mutable: bool,
    #[prost(bool, tag = "3")]
    pub is_in_use: bool,
    #[prost(uint64, tag = "4")]
    pub size: u64,
    #[prost(message, optional, tag = "6")]
    pub created: Option<Timestamp>,
    #[prost(message, optional, tag = "7")]
    pub last_used: Option<Timestamp>,
    #[prost(uint64, tag = "8")]
    pub uses: u64,
    #[prost(string, tag = "9")]
    pub description: String,
    #[prost(string, tag = "10")]
    pub kind: String,
    #[prost(bool, tag = "11")]
    pub is_shared: bool,
}

// Package `moby.buildkit.v1.frontend`.

#[derive(Clone, PartialEq, Message)]
pub struct Pong {
    #[prost(message, repeated, tag = "1")]
    pub frontend_capabilities: Vec<Capability>,
    #[prost(message, repeated, tag = "2")]
    pub llb_capabilities: Vec<Capability>,
    #[prost(message, repeated, tag = "3")]
    pub workers: Vec<Worker>,
}

#[derive(Clone, PartialEq, Message)]
pub struct Capability {
    #[prost(string, tag = "1")]
    pub id: String,
    #[prost(bool, tag = "2")]
    pub is_enabled: bool,
}

#[derive(Clone, PartialEq, Message)]
pub struct FrontendSolve {
    #[prost(message, optional, tag = "1")]
    pub definition: Option<Definition>,
    #[prost(string, tag = "2")]
    pub frontend: String,
    #[prost(btree_map = "string, string", tag = "3")]
    pub options: Attributes,
    #[prost(btree_map = "string, message", tag = "13")]
    pub inputs: BTreeMap<String, Definition>,
}

#[derive(Clone, PartialEq, Message)]
pub struct FrontendSolved {
    #[prost(message, optional, tag = "3")]
    pub result: Option<FrontendResult>,
}

#[derive(Clone, PartialEq, Message)]
pub struct FrontendResult {
    #[prost(message, optional, tag = "3")]
    pub reference: Option<Reference>,
    #[prost(btree_map = "string, string", tag = "10")]
    pub metadata: Attributes,
}

#[derive(Clone, PartialEq, Message)]
pub struct Reference {
    #[prost(string, tag = "1")]
    pub id: String,
    #[prost(message, optional, tag = "2")]
    pub definition: Option<Definition>,
}

/// `error` is an encoded [`RpcStatus`].
#[derive(Clone, PartialEq, Message)]
pub struct Return {
    #[prost(bytes = "bytes", optional, tag = "2")]
    pub error: Option<Bytes>,
}

#[derive(Clone, PartialEq, Message)]
pub struct StatFile {
    #[prost(string, tag = "1")]
    pub reference: String,
    #[prost(string, tag = "2")]
    pub path: String,
}

// Package `pb`: LLB, BuildKit's graph of operations.

/// Each item is an encoded [`Operation`]. The last one only points to the result.
#[derive(Clone, PartialEq, Message)]
pub struct Definition {
    #[prost(bytes = "bytes", repeated, tag = "1")]
    pub operations: Vec<Bytes>,
    /// Clients require an entry for the digest of each operation.
    #[prost(btree_map = "string, message", tag = "2")]
    pub metadata: BTreeMap<String, Empty>,
}

#[derive(Clone, PartialEq, Message)]
pub struct Operation {
    #[prost(message, repeated, tag = "1")]
    pub inputs: Vec<Input>,
    #[prost(bytes = "bytes", optional, tag = "2")]
    pub exec: Option<Bytes>,
    #[prost(message, optional, tag = "3")]
    pub source: Option<SourceOperation>,
}

#[derive(Clone, PartialEq, Message)]
pub struct Input {
    #[prost(string, tag = "1")]
    pub digest: String,
}

#[derive(Clone, PartialEq, Message)]
pub struct SourceOperation {
    #[prost(string, tag = "1")]
    pub identifier: String,
    #[prost(btree_map = "string, string", tag = "2")]
    pub attributes: Attributes,
}

#[derive(Clone, PartialEq, Message)]
pub struct Source {
    #[prost(string, tag = "1")]
    pub filename: String,
    #[prost(bytes = "bytes", tag = "2")]
    pub data: Bytes,
    #[prost(string, tag = "4")]
    pub language: String,
}

#[derive(Clone, PartialEq, Message)]
pub struct Range {
    #[prost(message, optional, tag = "1")]
    pub start: Option<Position>,
    #[prost(message, optional, tag = "2")]
    pub end: Option<Position>,
}

#[derive(Clone, PartialEq, Message)]
pub struct Position {
    #[prost(uint32, tag = "1")]
    pub line: u32,
}

// Services of a session.

#[derive(Clone, PartialEq, Message)]
pub struct Credentials {
    #[prost(string, tag = "1")]
    pub username: String,
    #[prost(string, tag = "2")]
    pub secret: String,
}

/// A part of a blob from a content store.
#[derive(Clone, PartialEq, Message)]
pub struct ContentPart {
    #[prost(bytes = "bytes", tag = "2")]
    pub data: Bytes,
}

/// A request while a blob is written to a content store. The first one only has the reference, the size and the digest.
#[derive(Clone, PartialEq, Message)]
pub struct ContentWrite {
    #[prost(int32, tag = "1")]
    pub action: i32,
    #[prost(string, tag = "2")]
    pub reference: String,
    #[prost(uint64, tag = "3")]
    pub total: u64,
    #[prost(string, tag = "4")]
    pub expected: String,
    #[prost(uint64, tag = "5")]
    pub offset: u64,
    #[prost(bytes = "bytes", tag = "6")]
    pub data: Bytes,
}

/// The reply to a [`ContentWrite`].
#[derive(Clone, PartialEq, Message)]
pub struct ContentAction {
    #[prost(int32, tag = "1")]
    pub action: i32,
}

impl ContentWrite {
    pub const WRITE: i32 = 1;
    pub const COMMIT: i32 = 2;
}

/// A message of the file transfer. `kind` is one of the constants of this type.
#[derive(Clone, PartialEq, Message)]
pub struct Packet {
    #[prost(int32, tag = "1")]
    pub kind: i32,
    #[prost(message, optional, tag = "2")]
    pub stat: Option<Stat>,
    #[prost(uint32, tag = "3")]
    pub id: u32,
    #[prost(bytes = "bytes", tag = "4")]
    pub data: Bytes,
}

/// `mode` has the bits of Go's `FileMode`.
#[derive(Clone, PartialEq, Message)]
pub struct Stat {
    #[prost(bytes = "bytes", tag = "1")]
    pub path: Bytes,
    #[prost(uint32, tag = "2")]
    pub mode: u32,
    #[prost(uint32, tag = "3")]
    pub uid: u32,
    #[prost(uint32, tag = "4")]
    pub gid: u32,
    #[prost(uint64, tag = "5")]
    pub size: u64,
    #[prost(int64, tag = "6")]
    pub modified_ns: i64,
    #[prost(bytes = "bytes", tag = "7")]
    pub link: Bytes,
    #[prost(uint64, tag = "8")]
    pub major: u64,
    #[prost(uint64, tag = "9")]
    pub minor: u64,
    #[prost(btree_map = "string, bytes", tag = "10")]
    pub xattrs: BTreeMap<String, Bytes>,
}

impl Packet {
    /// An entry of the folder. A packet without `stat` ends the list.
    pub const ENTRY: i32 = 0;
    pub const REQUEST: i32 = 1;
    /// A part of a file. A packet without data ends the file.
    pub const DATA: i32 = 2;
    pub const END: i32 = 3;
    pub const ERROR: i32 = 4;

    pub fn new(kind: i32, id: u32) -> Self {
        Self { kind, id, ..Self::default() }
    }
}

impl Timestamp {
    /// Converts nanoseconds since 1970. Returns `None` for 0.
    pub fn of(at_ns: u64) -> Option<Self> {
        let at = jiff::Timestamp::from_nanosecond(at_ns.into()).ok().filter(|_| at_ns != 0)?;
        Some(Self { seconds: at.as_second(), nanos: at.subsec_nanosecond() })
    }
}
