//! How one member reaches another, and the header that marks a call which it forwards.

use crate::methods::{Reply, Request, with_calls};
use crate::pipeline::CallContext;
use ashlar_proto::address::Address;
use ashlar_proto::deadline::DefaultDeadline;
use ashlar_proto::rpc::Rpc;
use std::time::Duration;
use tonic::Status;
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::transport::{Channel, Endpoint, Error};

/// A connection that was silent for this long is pinged, and closed after as long again without an
/// answer.
pub(crate) const KEEPALIVE: Duration = Duration::from_secs(2);

/// The endpoint of a member's services.
pub(crate) fn endpoint(address: &str) -> Result<Endpoint, Error> {
    Ok(Address::new(address)
        .endpoint()?
        .connect_timeout(Duration::from_millis(500))
        .tcp_nodelay(true)
        .http2_keep_alive_interval(KEEPALIVE)
        .keep_alive_timeout(KEEPALIVE)
        .keep_alive_while_idle(true))
}

/// The kind of forwarding between members. A call makes at most one hop of each kind, so that no misconfiguration can
/// cause a loop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Hop {
    /// Forwarded from another zone: must not leave this zone.
    Zone,
    /// Forwarded by a follower of this zone: must not be forwarded again.
    Leader,
}

impl Hop {
    const ALL: [Self; 2] = [Self::Zone, Self::Leader];

    fn header(self) -> &'static str {
        match self {
            Self::Zone => "ashlar-zone-hop",
            Self::Leader => "ashlar-forwarded",
        }
    }

    /// The hop that a call has made already: the last one, if it made both.
    pub(crate) fn made(metadata: &MetadataMap) -> Option<Self> {
        Self::ALL.into_iter().rfind(|hop| metadata.contains_key(hop.header()))
    }

    /// Sends a request to another member, marked with this hop. It has `left` to answer.
    pub(crate) async fn send<R: Rpc>(
        self,
        message: R,
        context: &CallContext,
        channel: Channel,
        left: Duration,
    ) -> Result<R::Reply, Status> {
        let mut request = context.pass_on(message);
        request.metadata_mut().insert(self.header(), MetadataValue::from_static("1"));
        Ok(R::send_with(request, DefaultDeadline(left).on(channel)).await?.into_inner())
    }
}

/// Sends a request to another member, which has this long to answer.
pub(crate) async fn send(
    channel: Channel,
    request: Request,
    left: Duration,
    (hop, context): (Hop, &CallContext),
) -> Result<Reply, Status> {
    macro_rules! send {
        ($($method:ident: $call:ident)*) => {
            match request {
                $(Request::$call(message) => hop.send(message, context, channel, left).await.map(Reply::$call),)*
            }
        };
    }
    with_calls!(send)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_that_made_both_hops_makes_none_again() {
        let mut metadata = MetadataMap::new();
        assert_eq!(Hop::made(&metadata), None);
        metadata.insert("ashlar-zone-hop", MetadataValue::from_static("1"));
        assert_eq!(Hop::made(&metadata), Some(Hop::Zone));
        metadata.insert("ashlar-forwarded", MetadataValue::from_static("1"));
        assert_eq!(Hop::made(&metadata), Some(Hop::Leader));
    }
}
