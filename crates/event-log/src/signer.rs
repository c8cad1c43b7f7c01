//! The sequencer's signer, which a key rotation replaces while the node runs.

use std::sync::{Arc, PoisonError, RwLock};

use bowline_ves::SequencerSigner;

/// The signer in use; clones share it.
#[derive(Debug, Clone)]
pub struct SharedSigner(Arc<RwLock<Arc<SequencerSigner>>>);

impl From<Arc<SequencerSigner>> for SharedSigner {
    fn from(signer: Arc<SequencerSigner>) -> Self {
        Self(Arc::new(RwLock::new(signer)))
    }
}

impl SharedSigner {
    /// The signer for one operation.
    pub fn current(&self) -> Arc<SequencerSigner> {
        Arc::clone(&self.0.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Switches to a signer whose key MUST already be registered in the store.
    pub fn replace(&self, signer: Arc<SequencerSigner>) {
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = signer;
    }
}
