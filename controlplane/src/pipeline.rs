//! The steps that every call and watch passes at each member: identify, authorise, admit, route, record.
//!
//! The forwarding headers only keep a call from being forwarded again, which confines it to this zone just as naming
//! the zone does. Any caller can set them, so they skip no step. Streams of nodes and of Raft do not pass here.

use crate::hop::Hop;
use crate::methods::Permission;
use ashlar_controlplane_core::admission::caller::CallerId;
use ashlar_proto::caller::{CALLER_BYTES_MAX, CALLER_HEADER};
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
#[derive(Clone, Debug)]
pub(crate) struct CallContext {
    pub(crate) caller: CallerId,
    /// The forwarding that it has been through.
    pub(crate) hop: Option<Hop>,
    /// When it must be answered, or a watch be open.
    pub(crate) until: Instant,
}

impl CallContext {
    pub(crate) fn left(&self) -> Duration {
        self.until.saturating_duration_since(Instant::now())
    }
}

/// A member that forwards a call passes on the whole id. Until connections are authenticated, that is believed.
pub(crate) fn identify(metadata: &MetadataMap, from: Option<SocketAddr>) -> CallerId {
    const HOST_BYTES_MAX: usize = 46;
    let name = metadata.get(CALLER_HEADER).and_then(|name| name.to_str().ok());
    let cut = |name: &str, bytes| name.get(..bytes).unwrap_or(name).replace([' ', '\t', ','], "-");
    let (host, port) =
        from.map(|from| (from.ip().to_canonical().to_string(), from.port())).unwrap_or_default();
    let id = match name.filter(|name| !name.is_empty()) {
        Some(id) if Hop::made(metadata).is_some() => cut(id, HOST_BYTES_MAX + CALLER_BYTES_MAX),
        Some(name) => format!("{host}/{}", cut(name, CALLER_BYTES_MAX)),
        None => format!("{host}:{port}"),
    };
    CallerId(id.into())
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
    let (principal, caller) =
        (Principal::Anonymous, identify(request.metadata(), request.remote_addr()));
    let hop = Hop::made(request.metadata());
    let admitted =
        principal.authorise(permission).and_then(|()| admit(request.metadata(), request.get_ref()));
    let outcome = match admitted {
        Ok(within) => {
            route(
                CallContext { caller: caller.clone(), hop, until: began + within },
                request.into_inner(),
            )
            .await
        }
        Err(refusal) => Err(refusal.into()),
    };
    let code = outcome.as_ref().map_or_else(Status::code, |_| Code::Ok);
    tracing::debug!(name, ?principal, caller = &*caller.0, ?hop, ?code, took = ?began.elapsed(), "call ended");
    outcome.map(Response::new)
}
