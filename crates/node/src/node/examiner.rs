//! The node's self-diagnosis, whose findings the console shows.
//!
//! Each run opens its own read-only connection to the store and closes it afterwards. It changes nothing.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bowline_runtime::{Fact, NamedFinding, async_trait};
use bowline_store::{Diagnostics, PostgresInspector, SqliteInspector};
use bowline_subsystem::{CheckContext, SelfDiagnostics};
use bowline_types::Secret;

use crate::subsystem_list::schema;

/// The timeout for connecting to PostgreSQL.
const CONNECT_TIME_MAX: Duration = Duration::from_secs(4);

/// Runs the diagnostic checks inside the node.
#[derive(Debug)]
pub(super) struct NodeSelfDiagnostics {
    /// The PostgreSQL URL, or `None` for the embedded store.
    pub(super) url: Option<Secret>,
    /// The file of the embedded store.
    pub(super) database: PathBuf,
    /// The Redis URL, if one is configured.
    pub(super) redis: Option<Secret>,
}

#[async_trait]
impl SelfDiagnostics for NodeSelfDiagnostics {
    async fn inspector(&self) -> Fact<Arc<dyn Diagnostics>> {
        let Some(url) = &self.url else {
            let opened = SqliteInspector::open(&self.database, schema()).await;
            return opened.map_err(|error| error.to_string());
        };
        let connecting = PostgresInspector::connect(url.reveal(), schema());
        match tokio::time::timeout(CONNECT_TIME_MAX, connecting).await {
            Ok(connected) => connected.map_err(|error| error.to_string()),
            Err(_) => Err(format!("no connection within {} s", CONNECT_TIME_MAX.as_secs())),
        }
    }

    async fn run_checks(&self, context: &CheckContext<'_>) -> Vec<NamedFinding> {
        let mut service_urls = context.external_services.clone();
        if let Some(url) = &self.redis {
            service_urls.insert("redis", url.reveal().to_owned());
        }
        crate::checks::examine(&CheckContext { external_services: service_urls, ..*context }, false).await
    }
}
