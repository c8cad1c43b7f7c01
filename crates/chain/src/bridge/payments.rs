//! Checks a payment's recipients before it is signed.
//!
//! Accumulate accepts a payment to a missing account, and refunds it later in a separate transaction. The bridge
//! would count it as sent.

use bowline_accumulate::{
    AccountUrl, AccumulateClient, AccumulateStatus, ClientError, NetworkRejection, TransactionBody,
};

/// The hex digits of a lite identity's name: a key hash and its checksum.
const LITE_IDENTITY_DIGITS: usize = 48;

/// Rejects a payment to an account that does not exist, and that a deposit would not create.
pub(super) async fn require_recipients(
    client: &AccumulateClient,
    body: &TransactionBody,
) -> Result<(), ClientError> {
    let TransactionBody::SendTokens { to } = body else { return Ok(()) };
    for url in to.iter().map(|recipient| &recipient.url).filter(|url| !is_lite(url)) {
        if client.account(url).await?.is_none() {
            let message = format!("the recipient {url} does not exist: create it, then retry");
            return Err(NetworkRejection { status: AccumulateStatus::BAD_REQUEST, message }.into());
        }
    }
    Ok(())
}

fn is_lite(url: &AccountUrl) -> bool {
    let identity = url.identity();
    let name = identity.as_str().trim_start_matches("acc://");
    name.len() == LITE_IDENTITY_DIGITS && name.bytes().all(|byte| byte.is_ascii_hexdigit())
}
