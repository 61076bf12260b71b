//! The address of a gRPC service: `host:port`, as peers send it, or `http://host:port`, as operators may write it.
//!
//! The only place that knows schemes. Configuration, messages and released signatures carry addresses as text.

use std::fmt;
use tonic::transport::{Endpoint, Error};

const PLAIN: &str = "http";

/// An address in either form. It is displayed with its scheme.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Address<'a> {
    scheme: &'a str,
    authority: &'a str,
}

impl<'a> Address<'a> {
    /// Splits the text. Only [`Self::endpoint`] validates it.
    #[must_use]
    pub fn new(text: &'a str) -> Self {
        let (scheme, authority) = text.split_once("://").unwrap_or((PLAIN, text));
        Self { scheme, authority }
    }

    /// The text of an address in either form, with its scheme.
    #[must_use]
    pub fn url(address: impl fmt::Display) -> String {
        Address::new(&address.to_string()).to_string()
    }

    /// The addresses in a list, separated as people do it.
    pub fn list(text: &'a str) -> impl Iterator<Item = Self> {
        let parts =
            text.split(|letter: char| matches!(letter, ',' | ';') || letter.is_whitespace());
        parts.filter(|part| !part.is_empty()).map(Self::new)
    }

    /// `host:port`.
    #[must_use]
    pub const fn authority(self) -> &'a str {
        self.authority
    }

    /// Whether it names no scheme but `http`.
    #[must_use]
    pub fn is_plain(self) -> bool {
        self.scheme.eq_ignore_ascii_case(PLAIN) && !self.authority.contains("://")
    }

    /// Whether its scheme promises encryption.
    #[must_use]
    pub fn asks_for_tls(self) -> bool {
        self.scheme.eq_ignore_ascii_case("https")
    }

    /// What a [`crate::connector::Connector`] connects to.
    ///
    /// # Errors
    /// The address is malformed.
    pub fn endpoint(self) -> Result<Endpoint, Error> {
        Endpoint::from_shared(self.to_string())
    }
}

impl fmt::Display for Address<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}", self.scheme, self.authority)
    }
}
