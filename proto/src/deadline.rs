//! Adds a deadline to calls that have none, since zones refuse changes without a deadline. Likewise the caller's name.

use crate::caller::{CALLER_HEADER, OWN_NAME};
use std::time::Duration;
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Request, Status};

/// The gRPC header that carries the deadline.
pub const DEADLINE_HEADER: &str = "grpc-timeout";

/// A channel that gives every call a deadline.
pub type BoundedChannel = InterceptedService<Channel, DefaultDeadline>;

/// Deadline for calls that set none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DefaultDeadline(pub Duration);

impl DefaultDeadline {
    /// Wraps a channel so that its calls have this deadline.
    #[must_use]
    pub fn on(self, channel: Channel) -> BoundedChannel {
        InterceptedService::new(channel, self)
    }
}

impl Interceptor for DefaultDeadline {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if !request.metadata().contains_key(DEADLINE_HEADER) {
            request.set_timeout(self.0);
        }
        if let Some(name) =
            OWN_NAME.as_ref().filter(|_| !request.metadata().contains_key(CALLER_HEADER))
        {
            request.metadata_mut().insert(CALLER_HEADER, name.clone());
        }
        Ok(request)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deadline_is_given_only_to_calls_that_have_none() {
        let header = |request: Request<()>| request.metadata().get(DEADLINE_HEADER).cloned();
        let mut within = DefaultDeadline(Duration::from_secs(3));
        assert_eq!(header(within.call(Request::new(())).unwrap()).unwrap(), "3000000u");
        let mut own = Request::new(());
        own.set_timeout(Duration::from_secs(1));
        assert_eq!(header(within.call(own).unwrap()).unwrap(), "1000000u");
    }
}
