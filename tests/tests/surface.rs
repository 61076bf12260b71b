//! Every call of every service, as a running zone describes them by reflection. An empty request is answered, or
//! refused with a registered reason. A change without token or deadline, or past its deadline, is never carried out. A
//! mask with an unknown field is refused.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests panic on failure")]

use std::collections::BTreeMap;
use std::time::Duration;

use ashlar_proto::reason::{ApiError, Reason};
use ashlar_tests::cluster::Cluster;
use prost::Message;
use prost::bytes::{Buf, BufMut};
use prost_types::{FieldDescriptorProto, FileDescriptorProto, MethodDescriptorProto};
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::metadata::MetadataMap;
use tonic::transport::Channel;
use tonic::{Code, Request, Status};
use tonic_reflection::pb::v1::server_reflection_client::ServerReflectionClient;
use tonic_reflection::pb::v1::server_reflection_request::MessageRequest;
use tonic_reflection::pb::v1::server_reflection_response::MessageResponse;
use tonic_reflection::pb::v1::{ServerReflectionRequest, ServerReflectionResponse};

/// Time limit for a call with an empty request: it needs no other process, but a loaded host can stall the member.
const ANSWER_WITHIN: Duration = Duration::from_secs(30);

/// Messages as they are on the wire.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct Raw;

impl Codec for Raw {
    type Encode = Vec<u8>;
    type Decode = Vec<u8>;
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
    type Item = Vec<u8>;
    type Error = Status;

    fn encode(&mut self, item: Vec<u8>, to: &mut EncodeBuf<'_>) -> Result<(), Status> {
        to.put_slice(&item);
        Ok(())
    }
}

impl Decoder for Raw {
    type Item = Vec<u8>;
    type Error = Status;

    fn decode(&mut self, from: &mut DecodeBuf<'_>) -> Result<Option<Vec<u8>>, Status> {
        Ok(Some(from.copy_to_bytes(from.remaining()).to_vec()))
    }
}

async fn reflect(channel: &Channel, question: MessageRequest) -> ServerReflectionResponse {
    let request = ServerReflectionRequest { host: String::new(), message_request: Some(question) };
    let mut client = ServerReflectionClient::new(channel.clone());
    let answers = client.server_reflection_info(tokio_stream::iter([request])).await.unwrap();
    answers.into_inner().message().await.unwrap().unwrap()
}

/// Fields of a message: their numbers by name.
type Fields = BTreeMap<String, u32>;

/// Our services by name, and the fields of every message.
async fn described(
    channel: &Channel,
) -> (BTreeMap<String, Vec<MethodDescriptorProto>>, BTreeMap<String, Fields>) {
    let listed = reflect(channel, MessageRequest::ListServices(String::new())).await;
    let Some(MessageResponse::ListServicesResponse(listed)) = listed.message_response else {
        panic!("no list of services: {listed:?}");
    };
    let (mut services, mut fields) = (BTreeMap::new(), BTreeMap::new());
    let names = listed.service.into_iter().map(|service| service.name);
    let ours = names.filter(|name| name.starts_with("ashlar."));
    let mut questions: Vec<_> = ours.map(MessageRequest::FileContainingSymbol).collect();
    while let Some(question) = questions.pop() {
        let found = reflect(channel, question.clone()).await;
        let Some(MessageResponse::FileDescriptorResponse(files)) = found.message_response else {
            panic!("{question:?} is not described: {found:?}");
        };
        for file in &files.file_descriptor_proto {
            let file = FileDescriptorProto::decode(file.as_slice()).unwrap();
            questions.extend(file.dependency.iter().cloned().map(MessageRequest::FileByFilename));
            for described in &file.service {
                let name = format!("{}.{}", file.package(), described.name());
                services.insert(name, described.method.clone());
            }
            for message in &file.message_type {
                let field = |field: &FieldDescriptorProto| {
                    (field.name().to_owned(), u32::try_from(field.number()).unwrap())
                };
                let names = message.field.iter().map(field).collect();
                let name = format!(".{}.{}", file.package(), message.name());
                fields.insert(name, names);
            }
        }
    }
    (services, fields)
}

/// A string or message field: on the wire they are the same.
fn field(number: u32, content: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    prost::encoding::encode_varint(u64::from(number) << 3 | 2, &mut bytes);
    prost::encoding::encode_varint(content.len() as u64, &mut bytes);
    bytes.extend(content);
    bytes
}

/// One call of one service.
struct Call<'a> {
    channel: &'a Channel,
    path: String,
    streams: bool,
    fields: &'a Fields,
}

impl Call<'_> {
    /// The result of a request with these bytes and this deadline.
    async fn ask(&self, message: Vec<u8>, deadline: Option<Duration>) -> Result<(), Status> {
        let mut client = tonic::client::Grpc::new(self.channel.clone());
        client.ready().await.unwrap();
        let path = self.path.parse().unwrap();
        let with_deadline = |metadata: &mut MetadataMap| {
            if let Some(deadline) = deadline {
                let text = format!("{}m", deadline.as_millis());
                metadata.insert("grpc-timeout", text.parse().unwrap());
            }
        };
        let asked = async {
            if self.streams {
                let mut request = Request::new(tokio_stream::iter([message]));
                with_deadline(request.metadata_mut());
                let answers = client.streaming(request, path, Raw).await?;
                answers.into_inner().message().await.map(drop)
            } else {
                let mut request = Request::new(message);
                with_deadline(request.metadata_mut());
                client.unary(request, path, Raw).await.map(drop)
            }
        };
        let in_time = tokio::time::timeout(ANSWER_WITHIN, asked).await;
        in_time.unwrap_or_else(|_| panic!("{}: no answer in time", self.path))
    }

    /// The refusal of a request: always typed, always with a message.
    async fn refusal(&self, message: Vec<u8>, deadline: Option<Duration>) -> ApiError {
        let status = self.ask(message, deadline).await.unwrap_err();
        self.typed(&status)
    }

    fn typed(&self, status: &Status) -> ApiError {
        let error = ApiError::from_status(status);
        let error = error.unwrap_or_else(|| panic!("{}: untyped: {status:?}", self.path));
        assert!(!error.message.is_empty(), "{}: {error:?}", self.path);
        error
    }

    /// Sends requests that each omit something; returns how many rules applied.
    async fn break_rules(&self) -> usize {
        let in_time = Some(ANSWER_WITHIN);
        let mut applied = 0;
        if let Err(status) = self.ask(Vec::new(), in_time).await {
            self.typed(&status);
        } else {
            assert!(!self.fields.contains_key("client_token"), "{} was carried out", self.path);
        }
        if let Some(token) = self.fields.get("client_token") {
            assert!(self.fields.contains_key("dry_run"), "{} has no dry run", self.path);
            let names = |error: ApiError| error.fields.first().map(|(name, _)| name.clone());
            let without_token = self.refusal(Vec::new(), in_time).await;
            assert_eq!(names(without_token).as_deref(), Some("client_token"), "{}", self.path);
            let token = field(*token, b"surface");
            let without_deadline = self.refusal(token.clone(), None).await;
            assert_eq!(names(without_deadline).as_deref(), Some("grpc-timeout"), "{}", self.path);
            // The client side may notice the timeout first, and gives no typed reason.
            let late = self.ask(token, Some(Duration::ZERO)).await.unwrap_err();
            let is_late = matches!(late.code(), Code::DeadlineExceeded | Code::Cancelled);
            assert!(is_late, "{}: {late:?}", self.path);
            applied += 1;
        }
        if let Some(mask) = self.fields.get("read_mask") {
            let unknown = field(*mask, &field(1, b"no_such_field"));
            let error = self.refusal(unknown, in_time).await;
            assert_eq!(error.reason, Reason::InvalidParameter, "{}", self.path);
            assert!(error.message.contains("no_such_field"), "{}: {error:?}", self.path);
            applied += 1;
        }
        applied
    }
}

#[test]
fn every_call_answers_or_refuses_with_a_reason_whatever_it_lacks() {
    let mut cluster = Cluster::start(&["--no-mount", "--members", "1", "--nodes", "3"]);
    let zones = cluster.must(&["zone", "list", "-o", "json"]);
    let zones: serde_json::Value = serde_json::from_str(&zones).unwrap();
    let member = zones.pointer("/zones/0/members/0").unwrap().as_str().unwrap().to_owned();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let endpoint = tonic::transport::Endpoint::from_shared(format!("http://{member}")).unwrap();
        let channel = endpoint.connect().await.unwrap();
        let (services, fields) = described(&channel).await;
        for wanted in ["Volume", "Cluster", "Region", "Node", "Raft"] {
            assert!(services.contains_key(&format!("ashlar.v1.{wanted}Service")), "{wanted}");
        }
        let (mut calls, mut applied) = (0, 0);
        for (service, methods) in &services {
            for method in methods {
                let call = Call {
                    channel: &channel,
                    path: format!("/{service}/{}", method.name()),
                    streams: method.client_streaming() || method.server_streaming(),
                    fields: fields.get(method.input_type()).unwrap(),
                };
                applied += call.break_rules().await;
                calls += 1;
            }
        }
        assert!(calls >= 22 && applied >= 13, "{applied} rules in {calls} calls");
    });
    cluster.must(&["volume", "show", "demo"]);
    cluster.stop();
}
