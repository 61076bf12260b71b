//! Who calls: the unit of fairness.

use alloc::sync::Arc;

/// `host/name`, or `host:port` of the connection if the caller gives no name.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct CallerId(pub Arc<str>);

impl CallerId {
    /// Host and name. The name is empty for a connection.
    fn parts(&self) -> (&str, &str) {
        let unnamed = || (self.0.rsplit_once(':').map_or(&*self.0, |(host, _port)| host), "");
        self.0.split_once('/').unwrap_or_else(unnamed)
    }

    /// The address of the caller's host.
    #[must_use]
    pub fn host(&self) -> &str {
        self.parts().0
    }

    /// Common to all named, or to all unnamed callers of a host. It still applies to a script that is a new caller
    /// each time.
    pub(super) fn group(&self) -> &str {
        self.0.get(..=self.parts().0.len()).unwrap_or_default()
    }

    /// Whether the text is this caller, its host or its name.
    #[must_use]
    pub fn is(&self, text: &str) -> bool {
        let (host, name) = self.parts();
        [&*self.0, host, name].contains(&text)
    }
}
