//! Makes the tokens by which the control plane recognises a repeated call.

/// A new idempotency token: repeated calls with the same token take effect once.
#[must_use]
pub fn client_token() -> String {
    format!("client-{}", uuid::Uuid::now_v7().simple())
}
