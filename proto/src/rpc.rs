//! The typed client: each request knows its call and its reply.
//!
//! `proto/generator` implements [`Rpc`] for the requests of the schema, so a new call needs no client code.

use crate::deadline::BoundedChannel;
use std::pin::Pin;
use tonic::{Request, Response, Status};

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

macro_rules! rpc {
    ($kind:ident, $path:literal, $request:ty, $reply:ty) => {
        impl crate::rpc::Rpc for $request {
            type Reply = $reply;

            fn send_with(
                request: tonic::Request<Self>,
                channel: crate::deadline::BoundedChannel,
            ) -> crate::rpc::RpcFuture<$reply> {
                let path = tonic::codegen::http::uri::PathAndQuery::from_static($path);
                Box::pin(async move {
                    let mut client = crate::rpc::ready(channel).await?;
                    client.$kind(request, path, tonic_prost::ProstCodec::default()).await
                })
            }
        }
    };
}

pub(crate) use rpc;

pub(crate) async fn ready(
    channel: BoundedChannel,
) -> Result<tonic::client::Grpc<BoundedChannel>, Status> {
    let mut client =
        tonic::client::Grpc::new(channel).max_decoding_message_size(crate::GRPC_MESSAGE_BYTES_MAX);
    client
        .ready()
        .await
        .map_err(|error| Status::unknown(format!("the channel is not ready: {error}")))?;
    Ok(client)
}
