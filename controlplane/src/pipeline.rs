//! The steps that every call and watch passes at each member: identify, authorise, admit, route, record.
//!
//! The forwarding headers only keep a call from being forwarded again. Any caller can set them, so they skip no step.

use crate::hop::Hop;
use crate::methods::Permission;
use ashlar_proto::reason::ApiError;
use std::net::SocketAddr;
use std::time::{Duration, Instant};
use tonic::metadata::MetadataMap;
use tonic::{Code, Request, Response, Status};

/// Who calls.
#[derive(Clone, Copy, Debug)]
enum Principal {
    /// Whoever reaches the port. Connections are not authenticated, so this is every caller.
    Anonymous,
}

impl Principal {
    fn authorise(self, _needed: Permission) -> Result<(), ApiError> {
        match self {
            Self::Anonymous => Ok(()),
        }
    }
}

/// What is known about a call besides its message.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CallContext {
    /// The forwarding that it has been through.
    pub(crate) hop: Option<Hop>,
    /// When it must be answered, or a watch be open.
    pub(crate) until: Instant,
}

fn identify<M>(request: &Request<M>) -> (Principal, Option<SocketAddr>) {
    (Principal::Anonymous, request.remote_addr())
}

/// Takes a request through all steps. `admit` checks it and returns its timeout; `route` gets it answered, within the
/// limits of the zone that it is for (`admission.rs`).
pub(crate) async fn run<M, R, F: Future<Output = Result<R, Status>>>(
    name: &'static str,
    permission: Permission,
    request: Request<M>,
    admit: impl FnOnce(&MetadataMap, &M) -> Result<Duration, ApiError>,
    route: impl FnOnce(CallContext, M) -> F,
) -> Result<Response<R>, Status> {
    let began = Instant::now();
    let (principal, address) = identify(&request);
    let hop = Hop::made(request.metadata());
    let admitted =
        principal.authorise(permission).and_then(|()| admit(request.metadata(), request.get_ref()));
    let outcome = match admitted {
        Ok(within) => route(CallContext { hop, until: began + within }, request.into_inner()).await,
        Err(refusal) => Err(refusal.into()),
    };
    let code = outcome.as_ref().map_or_else(Status::code, |_| Code::Ok);
    tracing::debug!(name, ?principal, ?address, ?hop, ?code, took = ?began.elapsed(), "call ended");
    outcome.map(Response::new)
}
