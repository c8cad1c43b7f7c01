//! Links by which a receiver's owner sees what was sent to him, without a credential of this node.
//!
//! A link's token has an owner of jobs and a time in it, sealed with the key of the actions' secrets: it can't be forged or
//! changed, and any process of the store reads it. The page that serves a link decides on its content.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bowline_types::Timestamp;
use uuid::Uuid;

use crate::Deliveries;

/// The context that tokens are sealed with: no secret of an action opens as a token.
const PLACE: &[u8] = b"link";

/// A link to the deliveries of one owner.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReceiverLink {
    /// The owner of the jobs.
    pub owner_id: Uuid,
    /// From then on it shows nothing.
    pub ends_at: Timestamp,
}

impl Deliveries {
    /// The token of a link: letters, digits, `-` and `_`.
    ///
    /// # Errors
    /// That the system has no randomness.
    pub fn seal_link(&self, link: ReceiverLink) -> Result<String, String> {
        let text = [&link.owner_id.as_bytes()[..], &link.ends_at.micros().to_be_bytes()].concat();
        let sealed = self.0.actions.sealer().seal(&text, PLACE).map_err(|error| error.to_string())?;
        Ok(URL_SAFE_NO_PAD.encode(sealed))
    }

    /// The link of a token, whether or not it has ended; none if this store's processes did not make it.
    pub fn open_link(&self, token: &str) -> Option<ReceiverLink> {
        let sealed = URL_SAFE_NO_PAD.decode(token).ok()?;
        let text = self.0.actions.sealer().open_token(&sealed, PLACE).ok()?;
        let (owner_id, ends_at) = text.split_first_chunk::<16>()?;
        let ends_at = i64::from_be_bytes(ends_at.try_into().ok()?);
        Some(ReceiverLink { owner_id: Uuid::from_bytes(*owner_id), ends_at: Timestamp::from_micros(ends_at) })
    }
}
