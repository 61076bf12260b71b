//! The gRPC services. Those of volumes and the cluster are generated from the table of calls.

pub(crate) mod access;
pub(crate) mod connection;
pub(crate) mod nodes;
pub(crate) mod peers;
pub(crate) mod routes;
pub(crate) mod snapshots;

use crate::methods::{self, Reply, with_services, wrong_reply};
use crate::pipeline::CallTerms;
use crate::pipeline::conventions::admit_read;
use crate::region::Gateway;
use crate::region::watch::WatchMessage;
use ashlar_proto::v1;
use tonic::{Request, Response, Status};

#[tonic::async_trait]
impl v1::region_service_server::RegionService for Gateway {
    async fn list_zones(
        &self,
        request: Request<v1::ListZonesRequest>,
    ) -> Result<Response<v1::ListZonesResponse>, Status> {
        self.answer_here(request, async |context, _| {
            let mut region = self.zones();
            // Its commands would ask each cell, and depend on them all.
            region.cells.retain(|_| context.principal.project().is_none());
            Ok(region)
        })
        .await
    }

    async fn estimate_capacity(
        &self,
        request: Request<v1::EstimateCapacityRequest>,
    ) -> Result<Response<v1::EstimateCapacityResponse>, Status> {
        let terms = CallTerms::of::<v1::EstimateCapacityRequest>();
        let route = |context, request| async move { self.estimate(&context, request).await };
        self.pipeline().run(terms, request, admit_read, route).await
    }
}

macro_rules! serve {
    ($server:ident::$service:ident { $($method:ident: $call:ident($in:ident) -> $out:ident)* }
     { $($watch:ident($watch_in:ident) -> $stream:ident of $watch_out:ident)* }) => {
        #[tonic::async_trait]
        impl v1::$server::$service for Gateway {
            $(async fn $method(&self, request: Request<v1::$in>) -> Result<Response<v1::$out>, Status> {
                match self.answer(request.map(methods::Request::$call)).await? {
                    Reply::$call(reply) => Ok(Response::new(reply)),
                    other => Err(wrong_reply(&other)),
                }
            })*

            $(type $stream = WatchMessage<v1::$watch_out>;

            async fn $watch(&self, request: Request<v1::$watch_in>) -> Result<Response<Self::$stream>, Status> {
                let route = |context, watch| self.watch(context, watch);
                self.pipeline().run(CallTerms::of::<v1::$watch_in>(), request, admit_read, route).await
            })*
        }
    };
}

with_services!(serve);
