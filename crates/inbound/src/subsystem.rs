//! The inbound events subsystem, which consists of one table and its routes.
//!
//! It has no settings or key file of its own. It reuses the key that encrypts the secrets of trigger actions.

use std::collections::HashMap;
use std::sync::Arc;

use axum::Router;
use bowline_causation::InboundSigners;
use bowline_http::openapi::OpenApiFragment;
use bowline_runtime::{NamedFinding, async_trait, parse_secrets_key};
use bowline_store::continuity::RestoreRule;
use bowline_store::{Engine, Migration, StoreError};
use bowline_subsystem::{
    BuiltSubsystem, CheckContext, CheckName, Subsystem, SubsystemDependencies, SubsystemError,
};
use bowline_types::{AgentId, Secret, TenantId};

use crate::carry::{SOURCES, SourceCarryOver};
use crate::dead_letters::{CHECKS, failing_sources};
use crate::routes::{InboundRoutes, routes};
use crate::source::InboundSecretsKey;
use crate::tables;

const NAME: &str = "inbound";

/// The delivery subsystem declares this file, so backups include it.
const KEY_FILE: &str = "secrets.key";

/// Inbound sources and their endpoint.
#[derive(Debug)]
pub struct InboundSubsystem {
    secrets_key: Option<Secret>,
}

impl InboundSubsystem {
    /// Creates the subsystem from the `triggers.secrets_key` setting.
    pub fn new(secrets_key: Option<Secret>) -> Self {
        Self { secrets_key }
    }
}

#[async_trait]
impl Subsystem for InboundSubsystem {
    fn name(&self) -> &'static str {
        NAME
    }

    fn migrations(&self) -> &'static [Migration] {
        tables::MIGRATIONS
    }

    fn restore_rules(&self) -> &'static [RestoreRule] {
        &[RestoreRule::Carried(&["inbound_sources"], &[SOURCES])]
    }

    fn openapi_fragment(&self) -> Option<OpenApiFragment> {
        Some(
            OpenApiFragment::embedded(NAME, include_str!("../openapi.json"))
                .with_tag(NAME, "CloudEvents and signed webhooks from other systems."),
        )
    }

    fn checks(&self) -> Vec<CheckName> {
        bowline_subsystem::names(CHECKS)
    }

    async fn run_checks(&self, context: &CheckContext<'_>) -> Vec<NamedFinding> {
        let sources = match context.inspector {
            _ if !context.wants_any(CHECKS) => return Vec::new(),
            Ok(inspector) => failing_sources(inspector.as_ref()).await.map_err(|error| error.to_string()),
            Err(reason) => Err(reason.clone()),
        };
        bowline_subsystem::run(CHECKS, &sources, context)
    }

    async fn build(
        &self,
        dependencies: &SubsystemDependencies<'_>,
    ) -> Result<BuiltSubsystem, SubsystemError> {
        let signers = StoredInboundSigners(dependencies.line.store.engine());
        dependencies.automation.ports().provide::<dyn InboundSigners>(Arc::new(signers));
        let carry_over = Some(Arc::new(SourceCarryOver(dependencies.line.store.engine())) as _);
        if !dependencies.runs_here {
            return Ok(BuiltSubsystem { carry_over, ..BuiltSubsystem::default() });
        }
        let key = self.secrets_key.clone().map_or_else(|| dependencies.keys.key(KEY_FILE), Ok)?;
        let key = parse_secrets_key(key.reveal())
            .map_err(|problem| SubsystemError::Setting(format!("triggers.secrets_key {problem}")))?;
        let key = dependencies.line.secrets_keys.derive(key, std::convert::identity);
        let sealed_columns = vec![tables::sealed_keys(key.clone())];
        let state = InboundRoutes { line: dependencies.line.clone(), key: Arc::new(InboundSecretsKey(key)) };
        Ok(BuiltSubsystem {
            routes: Some(Router::from(routes()).with_state(state)),
            sealed_columns,
            carry_over,
            ..BuiltSubsystem::default()
        })
    }
}

struct StoredInboundSigners(Engine);

#[async_trait]
impl InboundSigners for StoredInboundSigners {
    async fn signers(&self, tenant_id: TenantId) -> Result<HashMap<String, AgentId>, StoreError> {
        let sources = tables::list(&self.0, tenant_id, None).await?;
        Ok(sources.iter().map(|source| (source.name.clone(), source.agent_id())).collect())
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_openapi_is_current() {
        bowline_conformance::assert_openapi_is_current("openapi.json", &super::routes().into_openapi());
    }
}
