//! Makes any call of the daemon's own API, by its name in the protocol.

use std::path::Path;
use std::time::Duration;

use bytes::{Buf as _, BufMut as _, Bytes};
use http::uri::PathAndQuery;
use rswarm_client::socket_channel;
use tokio::time::timeout;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::metadata::MetadataMap;
use tonic::{Request, Status};

const PROTOCOL: &str = include_str!("../../../../../common/api/proto/control.proto");
/// Time to listen for further messages of a stream.
const LISTEN: Duration = Duration::from_millis(150);
const ANSWER_MAX: Duration = Duration::from_secs(60);

pub struct Call {
    /// `ControlApi` or `NodeApi`.
    pub service: &'static str,
    pub name: &'static str,
    /// Whether the request's first field is the name of an object.
    pub takes_name: bool,
}

/// Returns all calls in the protocol.
pub fn calls() -> Vec<Call> {
    let (mut all, mut service) = (Vec::new(), "");
    for line in PROTOCOL.lines().map(str::trim) {
        if let Some(rest) = line.strip_prefix("service ") {
            service = rest.trim_end_matches(" {");
        } else if let Some((name, rest)) = line.strip_prefix("rpc ").and_then(|rest| rest.split_once('(')) {
            all.push(Call { service, name, takes_name: rest.starts_with("Ref)") || rest.starts_with("LogsRequest)") });
        }
    }
    all
}

impl Call {
    /// Sends one encoded message, and returns the bytes of the answers as text.
    pub async fn send(&self, socket: &Path, metadata: MetadataMap, message: Vec<u8>) -> Result<String, Status> {
        let mut grpc = tonic::client::Grpc::new(socket_channel(socket));
        grpc.ready().await.unwrap();
        let path: PathAndQuery = format!("/rswarm.v1.{}/{}", self.service, self.name).parse().unwrap();
        let request = Request::from_parts(metadata, http::Extensions::new(), Bytes::from(message));
        let mut answers = timeout(ANSWER_MAX, grpc.server_streaming(request, path, Raw)).await.unwrap()?.into_inner();
        let mut text = String::new();
        let reading = async {
            while let Ok(Some(answer)) = answers.message().await {
                text.push_str(&String::from_utf8_lossy(&answer));
            }
        };
        // Some streams never end.
        let _ = timeout(LISTEN, reading).await;
        Ok(text)
    }
}

/// Leaves messages encoded.
struct Raw;

impl Codec for Raw {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for Raw {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, message: Bytes, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put_slice(&message);
        Ok(())
    }
}

impl Decoder for Raw {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }
}
