//! The commands about who has access (docs/operate/security.md).

pub(crate) mod audit;
pub(crate) mod cert;

use std::path::PathBuf;

use ashlar_admin::{Failure, FailureKind};
use ashlar_cli_base::connect::ZoneClient;
use ashlar_cli_base::render::{Show, date};
use ashlar_proto::v1;
use ashlar_tls::JoinToken;
use serde::Serialize;

use super::support::WrittenView;

#[derive(Debug, Serialize)]
pub(crate) struct TokenView {
    token: String,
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

/// Makes a token for `cluster join`.
pub(crate) fn token(
    control: &ZoneClient,
    request: &v1::CreateTokenRequest,
) -> Result<TokenView, Failure> {
    let v1::CreateTokenResponse { token, expires_unix_millis, .. } =
        control.ask("make a token", request)?;
    if request.once && JoinToken::read(&token).is_none_or(|token| token.bound_to.is_empty()) {
        return Err(too_old("make a token for one use"));
    }
    Ok(TokenView { token, expires_unix_millis, url: None })
}

/// Makes a link to the console.
pub(crate) fn login(
    control: &ZoneClient,
    life_millis: u64,
    authority: Option<PathBuf>,
) -> Result<TokenView, Failure> {
    let request =
        v1::CreateTokenRequest { scope: JoinToken::CONSOLE.into(), life_millis, once: false };
    let v1::CreateTokenResponse { token, expires_unix_millis, console_address, console_authority } =
        control.ask("make a token", &request)?;
    if let Some(file) = authority {
        let content = Some(console_authority.into_bytes()).filter(|text| !text.is_empty());
        WrittenView::write(&file, || {
            content.ok_or_else(|| too_old("get the console's authority"))
        })?;
    }
    let address = if console_address.is_empty() { "MEMBER:7180" } else { &console_address };
    let url = Some(format!("https://{address}/login?token={token}"));
    Ok(TokenView { token, expires_unix_millis, url })
}

fn too_old(what: &str) -> Failure {
    Failure::new(FailureKind::Conflict, what).because("the member runs an earlier release")
}
