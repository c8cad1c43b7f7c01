//! Forwards the fault-injecting store's browser session calls to SQLite unchanged.

use bowline_runtime::async_trait;
use bowline_store::{BrowserSessionRecord, SessionLimits, SessionStore, StoreError};
use bowline_types::Timestamp;
use bowline_ves::Hash;

use super::FaultInjectingStore;

#[async_trait]
impl SessionStore for FaultInjectingStore {
    async fn create_browser_session(
        &self,
        session: BrowserSessionRecord,
        limits: SessionLimits,
    ) -> Result<(), StoreError> {
        self.store.create_browser_session(session, limits).await
    }

    async fn browser_session(&self, cookie_hash: Hash) -> Result<Option<BrowserSessionRecord>, StoreError> {
        self.store.browser_session(cookie_hash).await
    }

    async fn touch_browser_session(&self, cookie_hash: Hash, now: Timestamp) -> Result<(), StoreError> {
        self.store.touch_browser_session(cookie_hash, now).await
    }

    async fn delete_browser_session(&self, cookie_hash: Hash) -> Result<(), StoreError> {
        self.store.delete_browser_session(cookie_hash).await
    }
}
