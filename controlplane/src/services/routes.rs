//! Several gRPC services behind one listener, routed by the first path segment.
//!
//! tonic's own router pulls in axum; a map is enough.

use crate::pipeline::CallContext;
use crate::region::Gateway;
use crate::services::connection::ConnectedPeer;
use ashlar_tls::Principal;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::{BoxFuture, Service, http};
use tonic::server::NamedService;

/// A host without a certificate gets one by its token, and a load balancer may ask whether the member serves.
const OPEN_TO_STRANGERS: [&str; 2] =
    ["/ashlar.v1.AccessService/IssueCertificate", "/grpc.health.v1.Health/Check"];

type RouteFuture = BoxFuture<http::Response<Body>, Infallible>;
type Route = Arc<dyn Fn(http::Request<Body>) -> RouteFuture + Send + Sync>;

/// The services by name.
#[derive(Clone)]
pub(crate) struct Routes {
    gateway: Gateway,
    routes: BTreeMap<&'static str, Route>,
}

impl Routes {
    /// No services yet. The gateway sheds calls before a service decodes them.
    pub(crate) const fn new(gateway: Gateway) -> Self {
        Self { gateway, routes: BTreeMap::new() }
    }

    /// With one more service.
    pub(crate) fn with<S>(mut self, service: S) -> Self
    where
        S: NamedService + Clone + Send + Sync + 'static,
        S: Service<
                http::Request<Body>,
                Response = http::Response<Body>,
                Error = Infallible,
                Future = RouteFuture,
            >,
    {
        // Services of tonic are always ready: they have no state of their own to wait for.
        let route = move |request| service.clone().call(request);
        self.routes.insert(S::NAME, Arc::new(route));
        self
    }
}

impl Service<http::Request<Body>> for Routes {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = RouteFuture;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> RouteFuture {
        let (mut head, body) = request.into_parts();
        if let Some(ConnectedPeer(addresses, principal)) = head.extensions.remove() {
            self.gateway.note_shown(&principal);
            head.extensions.insert(addresses);
            head.extensions.insert(principal);
        }
        let method = head.uri.path().split('/').nth(2).unwrap_or_default();
        let bodiless = tonic::Request::from_http(http::Request::from_parts(head.clone(), ()));
        if let Some(Principal::Stranger(why, _)) = head.extensions.get()
            && !OPEN_TO_STRANGERS.contains(&head.uri.path())
        {
            let refusal = self.gateway.pipeline().deny(
                method,
                &CallContext::of(&bodiless, Duration::ZERO),
                why.to_string(),
            );
            return Box::pin(async move {
                // A stream of a node or member has no end before it is answered.
                tokio::time::timeout(Duration::from_millis(100), discard(body)).await.ok();
                Ok(with_plain_blanks(refusal.into_http()))
            });
        }
        if let Some(refusal) = self.gateway.shed_early(method, &bodiless) {
            return Box::pin(async move {
                discard(body).await;
                Ok(with_plain_blanks(refusal.await.into_http()))
            });
        }
        let request = http::Request::from_parts(head, body);
        let name = request.uri().path().split('/').nth(1).unwrap_or_default();
        match self.routes.get(name) {
            Some(route) => {
                let answer = route(request);
                Box::pin(async move { answer.await.map(with_plain_blanks) })
            }
            None => {
                let text = format!("unknown service {name:?}");
                Box::pin(async move { Ok(Status::unimplemented(text).into_http()) })
            }
        }
    }
}

/// An unread body resets its stream, and HTTP/2 closes a connection after many resets.
async fn discard(mut body: Body) {
    use tonic::codegen::Body as _;
    while let Some(Ok(_)) =
        std::future::poll_fn(|task| std::pin::Pin::new(&mut body).poll_frame(task)).await
    {}
}

/// tonic encodes spaces in an error message as `%20`, which gRPC does not require. Python's client was seen to show
/// them undecoded when the error coincided with its own deadline.
fn with_plain_blanks(mut response: http::Response<Body>) -> http::Response<Body> {
    if let Some(text) = response.headers_mut().get_mut(Status::GRPC_MESSAGE)
        && let Ok(plain) = text.to_str().map(|text| text.replace("%20", " "))
        // A header value must not begin or end with a space.
        && plain.trim() == plain
        && let Ok(plain) = plain.try_into()
    {
        *text = plain;
    }
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_can_be_read_without_decoding_and_stay_what_they_are() {
        let sent = |text: &str| with_plain_blanks(Status::not_found(text).into_http());
        assert_eq!(sent("no such volume").headers()[Status::GRPC_MESSAGE], "no such volume");
        for text in ["no volume a%20b, 100 %", " at both ends ", "größer als", ""] {
            assert_eq!(Status::from_header_map(sent(text).headers()).unwrap().message(), text);
        }
    }
}
