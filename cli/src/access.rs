//! The commands about who has access (docs/security.md).

pub(crate) mod audit;
pub(crate) mod cert;

use ashlar_proto::v1;
use ashlar_tls::JoinToken;
use serde::Serialize;

use crate::connect::ZoneClient;
use crate::failure::Failure;
use crate::render::{Show, date};

#[derive(Debug, Serialize)]
pub(crate) struct TokenView {
    pub(crate) token: String,
    expires_unix_millis: u64,
    /// Only for a login.
    #[serde(skip_serializing_if = "Option::is_none")]
    url: Option<String>,
}

impl Show for TokenView {
    fn table(&self) -> String {
        let login = |url| {
            format!(
                "{url}\nanybody with this link sees the console until {}",
                date(self.expires_unix_millis)
            )
        };
        self.url.as_ref().map_or_else(|| self.token.clone(), login)
    }
}

/// Makes a token for the names that begin with `scope`, or for the console.
pub(crate) fn token(
    control: &ZoneClient,
    scope: &str,
    life_millis: u64,
) -> Result<TokenView, Failure> {
    let request = v1::CreateTokenRequest { scope: scope.to_owned(), life_millis };
    let v1::CreateTokenResponse { token, expires_unix_millis, console_address } =
        control.ask("make a token", &request)?;
    let address = if console_address.is_empty() { "MEMBER:7180" } else { &console_address };
    let url =
        (scope == JoinToken::CONSOLE).then(|| format!("https://{address}/login?token={token}"));
    Ok(TokenView { token, expires_unix_millis, url })
}
