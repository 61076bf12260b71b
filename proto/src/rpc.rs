//! The typed client: each request knows its call and its reply.
//!
//! `proto/generator` implements [`Rpc`] for the requests of the schema, so a new call needs no client code.

use crate::deadline::BoundedChannel;
use bytes::{Buf, BufMut, Bytes};
use prost::Message;
use std::any::Any;
use std::pin::Pin;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::codegen::http::uri::PathAndQuery;
use tonic::{Request, Response, Status, Streaming};

/// The outcome of one attempt at one member.
pub type RpcFuture<T> = Pin<Box<dyn Future<Output = Result<Response<T>, Status>> + Send>>;

/// The request of a gRPC call.
pub trait Rpc: Clone + Send + Sync + 'static {
    /// Its reply; a stream for a watch.
    type Reply: Send;

    /// Sends a request with its headers.
    fn send_with(request: Request<Self>, channel: BoundedChannel) -> RpcFuture<Self::Reply>;

    /// Sends this request.
    fn send(&self, channel: BoundedChannel) -> RpcFuture<Self::Reply> {
        Self::send_with(Request::new(self.clone()), channel)
    }
}

/// The reply to an [`AnyRpc`].
pub type AnyReply = Box<dyn Any + Send>;

/// A request without its type, so that code around all calls is compiled once.
pub trait AnyRpc: Sync {
    /// As [`Rpc::send`].
    fn send_any(&self, channel: BoundedChannel) -> RpcFuture<AnyReply>;
}

impl<R: Rpc> AnyRpc for R {
    fn send_any(&self, channel: BoundedChannel) -> RpcFuture<AnyReply> {
        let sent = self.send(channel);
        Box::pin(async { Ok(sent.await?.map(|reply| Box::new(reply) as AnyReply)) })
    }
}

/// Gives the reply to an `R` its type back.
#[must_use]
pub fn reply_to<R: Rpc>(reply: AnyReply) -> R::Reply {
    *reply.downcast().unwrap_or_else(|_| unreachable!("the request has made this reply"))
}

macro_rules! rpc {
    ($kind:ident, $path:literal, $request:ty, $reply:ty) => {
        impl crate::rpc::Rpc for $request {
            type Reply = $reply;

            fn send_with(
                request: tonic::Request<Self>,
                channel: crate::deadline::BoundedChannel,
            ) -> crate::rpc::RpcFuture<$reply> {
                crate::rpc::$kind($path, request, channel)
            }
        }
    };
}

pub(crate) use rpc;

pub(crate) fn unary<T: Message + Default + 'static>(
    path: &'static str,
    request: Request<impl Message>,
    channel: BoundedChannel,
) -> RpcFuture<T> {
    let sent = send_encoded(path, request.map(|message| message.encode_to_vec()), channel);
    Box::pin(async {
        let (headers, bytes, extensions) = sent.await?.into_parts();
        let reply = T::decode(bytes).map_err(|error| Status::internal(error.to_string()))?;
        Ok(Response::from_parts(headers, reply, extensions))
    })
}

fn send_encoded(
    path: &'static str,
    request: Request<Vec<u8>>,
    channel: BoundedChannel,
) -> RpcFuture<Bytes> {
    let path = PathAndQuery::from_static(path);
    Box::pin(async { ready(channel).await?.unary(request, path, BytesCodec).await })
}

pub(crate) fn server_streaming<T: Message + Default + 'static>(
    path: &'static str,
    request: Request<impl Message + 'static>,
    channel: BoundedChannel,
) -> RpcFuture<Streaming<T>> {
    let (path, codec) = (PathAndQuery::from_static(path), tonic_prost::ProstCodec::default());
    Box::pin(async { ready(channel).await?.server_streaming(request, path, codec).await })
}

/// Passes encoded messages, so that tonic's client is compiled once for all unary calls.
struct BytesCodec;

impl Codec for BytesCodec {
    type Encode = Vec<u8>;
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

impl Encoder for BytesCodec {
    type Item = Vec<u8>;
    type Error = Status;

    fn encode(&mut self, message: Vec<u8>, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put_slice(&message);
        Ok(())
    }
}

impl Decoder for BytesCodec {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }
}

async fn ready(channel: BoundedChannel) -> Result<tonic::client::Grpc<BoundedChannel>, Status> {
    let mut client =
        tonic::client::Grpc::new(channel).max_decoding_message_size(crate::GRPC_MESSAGE_BYTES_MAX);
    client
        .ready()
        .await
        .map_err(|error| Status::unknown(format!("the channel is not ready: {error}")))?;
    Ok(client)
}
