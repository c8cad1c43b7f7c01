//! Registers schemas as versions of an event type and validates payloads against them.
//!
//! A schema is compiled at registration, off the threads that serve connections, and again on first use in
//! each process, which caches the result. A change is visible immediately in the process that made it, and
//! within a second in other processes.

mod error;

use std::sync::Arc;
use std::time::Duration;

use bowline_runtime::{Clock, MemoryBudget, MemoryPermit};
use bowline_store::{
    ChangeKind, EventLogStore, InsertSchemaOutcome, SchemaCompatibility, SchemaFilter, SchemaRecord,
    SchemaStatus, StoreError, TenantSchemaQuota,
};
use bowline_types::{SchemaId, TenantId, json_tree_bytes, json_value};
use metrics::counter;

pub use self::error::SchemaRegistrationError;
use crate::cache::SchemaRuleCache;
use crate::compatibility::incompatibility;
use crate::config::{Config, SchemaValidationMode};
use crate::document::CompiledSchemaDocument;
use crate::metrics::{REGISTERED, declare};

/// Maximum length of an event type in bytes, the same as for events.
const EVENT_TYPE_BYTES_MAX: usize = 256;

/// Maximum length of a description in characters.
const DESCRIPTION_CHARS_MAX: usize = 1_024;

/// Maximum attempts at a registration that conflicts with concurrent ones.
const ATTEMPTS_MAX: u32 = 5;

/// Maximum number of errors in a validation result.
const VIOLATIONS_MAX: usize = 50;

/// Memory budget in bytes for all parsed payloads under validation. A 1 MiB payload can take more than 130
/// MB.
const PARSED_PAYLOADS_BYTES_MAX: u32 = 192 << 20;

/// The share of that budget available to one tenant.
const TENANT_PARSED_PAYLOADS_BYTES_MAX: u32 = 32 << 20;

/// Parsed payloads up to this size bypass the budget, because the thread count already bounds their total.
const UNBUDGETED_PAYLOAD_BYTES_MAX: usize = 256 << 10;

/// A schema to register.
#[derive(Debug, Clone)]
pub struct NewSchema {
    /// The tenant whose events it validates.
    pub tenant_id: TenantId,
    /// The type of those events.
    pub event_type: String,
    /// The JSON Schema, verbatim.
    pub schema_json: String,
    /// The compatibility mode. Defaults to that of the previous version, or `backward` for the first.
    pub compatibility: Option<SchemaCompatibility>,
    /// The author's description.
    pub description: Option<String>,
    /// The principal that registers it.
    pub created_by: Option<String>,
}

impl NewSchema {
    fn check_fields(&self) -> Result<(), SchemaRegistrationError> {
        let reject = |field, problem| Err(SchemaRegistrationError::Field { field, problem });
        if self.event_type.is_empty() || self.event_type.len() > EVENT_TYPE_BYTES_MAX {
            return reject("eventType", format!("must be 1 to {EVENT_TYPE_BYTES_MAX} bytes"));
        }
        let description = self.description.as_deref().unwrap_or_default();
        if description.chars().count() > DESCRIPTION_CHARS_MAX {
            return reject("description", format!("must be at most {DESCRIPTION_CHARS_MAX} characters"));
        }
        // The databases cannot store NUL.
        for (field, text) in [("eventType", self.event_type.as_str()), ("description", description)] {
            if text.contains('\0') {
                return reject(field, "must not contain a NUL character".to_owned());
            }
        }
        Ok(())
    }
}

/// A registration's result.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SchemaRegistration {
    /// A new version was created.
    Created(SchemaRecord),
    /// The schema is identical to the current version.
    Unchanged(SchemaRecord),
}

/// A validation error in a payload.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SchemaViolation {
    /// A JSON pointer into the payload; empty for the root.
    pub path: String,
    /// A description of the error, including the violated rule.
    pub problem: String,
}

/// The result of validating a payload.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SchemaValidationOutcome {
    /// The ID and version of the schema that was applied, if any.
    pub schema: Option<(SchemaId, u32)>,
    /// The errors; empty if the payload is valid.
    pub violations: Vec<SchemaViolation>,
}

/// A compiled schema version, or the reason why it failed to compile.
#[derive(Debug)]
pub(crate) struct SchemaRule {
    pub(crate) schema_id: SchemaId,
    pub(crate) version: u32,
    document: Result<CompiledSchemaDocument, String>,
}

/// Fixed overhead of a rule in bytes, excluding its document.
const RULE_BYTES: usize = 256;

impl SchemaRule {
    /// Returns the approximate memory usage in bytes.
    pub(crate) fn bytes(&self) -> usize {
        RULE_BYTES + self.document.as_ref().map_or(0, |document| document.bytes)
    }

    /// Returns an upper bound on the steps needed to validate a payload of `bytes` bytes, including pattern
    /// matching.
    pub(crate) fn steps(&self, bytes: usize) -> u64 {
        self.document.as_ref().map_or(0, |document| {
            document.pattern_steps_bound(bytes).saturating_add(document.work_bound(bytes))
        })
    }

    pub(crate) fn violations(&self, payload: &str, faults_max: usize) -> Vec<SchemaViolation> {
        match &self.document {
            Ok(document) => document.violations(payload, faults_max),
            Err(problem) => {
                let problem = format!("version {} of its schema can't be used here: {problem}", self.version);
                vec![SchemaViolation { path: String::new(), problem }]
            }
        }
    }
}

/// The schema registry. It is cheap to clone.
#[derive(Debug, Clone)]
pub struct SchemaRegistry {
    pub(crate) config: Config,
    pub(crate) store: Arc<dyn EventLogStore>,
    clock: Arc<dyn Clock>,
    cache: Arc<SchemaRuleCache>,
    parse_budget: Arc<MemoryBudget>,
}

impl SchemaRegistry {
    /// Creates a registry backed by `store`.
    pub fn new(config: Config, store: Arc<dyn EventLogStore>, clock: Arc<dyn Clock>) -> Self {
        declare();
        let cache = Arc::new(SchemaRuleCache::new(
            [config.cached_max, config.cached_bytes_max],
            Duration::from_secs(config.cached_secs),
        ));
        let trees = Arc::new(MemoryBudget::new(PARSED_PAYLOADS_BYTES_MAX, TENANT_PARSED_PAYLOADS_BYTES_MAX));
        Self { config, store, clock, cache, parse_budget: trees }
    }

    /// Waits for `bytes` of the memory budget for a parsed payload. Returns `None` if the payload is too
    /// small to need a permit.
    pub(crate) async fn reserve_parse_memory(
        &self,
        tenant_id: TenantId,
        bytes: usize,
    ) -> Option<MemoryPermit> {
        match bytes > UNBUDGETED_PAYLOAD_BYTES_MAX {
            true => Some(self.parse_budget.reserve(tenant_id, bytes).await),
            false => None,
        }
    }

    /// Returns how payloads that violate their schema are handled.
    pub fn mode(&self) -> SchemaValidationMode {
        self.config.mode
    }

    /// Registers a schema as the next version of its event type. Registering the current version again is a
    /// no-op.
    ///
    /// # Errors
    /// See [`SchemaRegistrationError`]. Nothing is changed on failure, unless the store error says otherwise.
    pub async fn register(&self, new: NewSchema) -> Result<SchemaRegistration, SchemaRegistrationError> {
        let value = self.compile(&new).await?;
        for _ in 0..ATTEMPTS_MAX {
            let record = match self.next_version(&new, &value).await? {
                SchemaRegistration::Created(record) => record,
                unchanged @ SchemaRegistration::Unchanged(_) => return Ok(unchanged),
            };
            let Config { schemas_per_tenant_max, tenant_bytes_max, .. } = self.config;
            let quota =
                TenantSchemaQuota { schemas_max: schemas_per_tenant_max as u64, bytes_max: tenant_bytes_max };
            match self.store.insert_schema(record.clone(), quota).await? {
                InsertSchemaOutcome::Inserted => {
                    counter!(REGISTERED).increment(1);
                    return Ok(SchemaRegistration::Created(record));
                }
                InsertSchemaOutcome::Superseded => {}
                InsertSchemaOutcome::TooMany => {
                    return Err(SchemaRegistrationError::TooMany(schemas_per_tenant_max));
                }
                InsertSchemaOutcome::TooLarge => {
                    return Err(SchemaRegistrationError::NoRoom(tenant_bytes_max));
                }
            }
        }
        Err(SchemaRegistrationError::Overtaken)
    }

    /// Validates a registration, apart from quotas. Returns whether it would create a version.
    ///
    /// # Errors
    /// See [`SchemaRegistrationError`].
    pub async fn check_registration(&self, new: &NewSchema) -> Result<bool, SchemaRegistrationError> {
        let value = self.compile(new).await?;
        Ok(matches!(self.next_version(new, &value).await?, SchemaRegistration::Created(_)))
    }

    /// Returns the number of a tenant's schemas and their total size in bytes.
    ///
    /// # Errors
    /// Fails if the store fails.
    pub async fn usage(&self, tenant_id: TenantId) -> Result<(u64, u64), StoreError> {
        let mut count = 0;
        let mut bytes = 0;
        let mut after = None;
        loop {
            let filter = SchemaFilter {
                tenant_id,
                event_type: None,
                version: None,
                after,
                limit: 1_000,
                bytes_max: 1 << 20,
            };
            let page = self.store.schemas(filter).await?;
            let Some(last) = page.last() else { return Ok((count, bytes)) };
            after = Some((last.event_type.clone(), last.version));
            count += page.len() as u64;
            bytes += page.iter().map(|record| record.schema_json.len() as u64).sum::<u64>();
        }
    }

    /// The registry's settings.
    pub fn config(&self) -> &Config {
        &self.config
    }

    /// Returns a schema by ID.
    ///
    /// # Errors
    /// Fails if the store fails.
    pub async fn schema(&self, schema_id: SchemaId) -> Result<Option<SchemaRecord>, StoreError> {
        self.store.schema(schema_id).await
    }

    /// Lists a tenant's schemas.
    ///
    /// # Errors
    /// Fails if the store fails.
    pub async fn schemas(&self, filter: SchemaFilter) -> Result<Vec<SchemaRecord>, StoreError> {
        self.store.schemas(filter).await
    }

    /// Returns the active schema of an event type.
    ///
    /// # Errors
    /// Fails if the store fails.
    pub async fn active(
        &self,
        tenant_id: TenantId,
        event_type: &str,
    ) -> Result<Option<SchemaRecord>, StoreError> {
        self.store.active_schema(tenant_id, event_type).await
    }

    /// Sets a schema's status and returns whether the schema exists.
    ///
    /// # Errors
    /// Fails if the store fails.
    pub async fn set_status(&self, schema_id: SchemaId, status: SchemaStatus) -> Result<bool, StoreError> {
        self.store.set_schema_status(schema_id, status, self.clock.now()).await
    }

    /// Deletes a schema and returns whether it existed. Its version number is never reused.
    ///
    /// # Errors
    /// Fails if the store fails.
    pub async fn delete(&self, schema_id: SchemaId) -> Result<bool, StoreError> {
        self.store.delete_schema(schema_id, self.clock.now()).await
    }

    /// Validates a payload against the given version of an event type's schema, or against the active one.
    /// Returns `None` if the version does not exist.
    ///
    /// # Errors
    /// Fails if the store fails.
    pub async fn validate(
        &self,
        tenant_id: TenantId,
        event_type: &str,
        version: Option<u32>,
        payload: String,
    ) -> Result<Option<SchemaValidationOutcome>, StoreError> {
        let rule = match version {
            None => self.rule(tenant_id, event_type).await?,
            Some(version) => {
                let filter = SchemaFilter {
                    tenant_id,
                    event_type: Some(event_type.to_owned()),
                    version: Some(version),
                    after: None,
                    limit: 1,
                    bytes_max: usize::MAX,
                };
                let Some(record) = self.store.schemas(filter).await?.pop() else { return Ok(None) };
                Some(Arc::new(compile(record).await?))
            }
        };
        let Some(rule) = rule else {
            return Ok(Some(SchemaValidationOutcome { schema: None, violations: Vec::new() }));
        };
        let schema = Some((rule.schema_id, rule.version));
        let permit = self.reserve_parse_memory(tenant_id, json_tree_bytes(payload.as_bytes())).await;
        let faults = bowline_runtime::compute(move || {
            let _permit = permit;
            rule.violations(&payload, VIOLATIONS_MAX)
        })
        .await;
        let faults = faults.map_err(|error| StoreError::Internal(error.to_string()))?;
        Ok(Some(SchemaValidationOutcome { schema, violations: faults }))
    }

    /// Returns the rule for an event type, from the cache if possible.
    pub(crate) async fn rule(
        &self,
        tenant_id: TenantId,
        event_type: &str,
    ) -> Result<Option<Arc<SchemaRule>>, StoreError> {
        // Read the epoch first, so that the schema is at least as new as the epoch it is cached under.
        let epoch = self.store.changes().epoch(ChangeKind::SCHEMAS);
        if let Some(known) = self.cache.get(tenant_id, event_type, epoch) {
            return Ok(known);
        }
        let rule = match self.store.active_schema(tenant_id, event_type).await? {
            Some(record) => Some(Arc::new(compile(record).await?)),
            None => None,
        };
        self.cache.put(tenant_id, event_type, epoch, rule.clone());
        Ok(rule)
    }

    /// Compiles a new schema, and returns its parsed JSON.
    async fn compile(&self, new: &NewSchema) -> Result<serde_json::Value, SchemaRegistrationError> {
        self.check(new)?;
        let text = new.schema_json.clone();
        let compiled = bowline_runtime::compute(move || CompiledSchemaDocument::compile(&text)).await;
        let (_, value) = compiled
            .map_err(|e| StoreError::Internal(e.to_string()))?
            .map_err(SchemaRegistrationError::Unusable)?;
        Ok(value)
    }

    /// Returns the version that a registration would store, or the current version if it is identical.
    async fn next_version(
        &self,
        new: &NewSchema,
        value: &serde_json::Value,
    ) -> Result<SchemaRegistration, SchemaRegistrationError> {
        let head = self.store.schema_head(new.tenant_id, &new.event_type).await?;
        let compatibility = new
            .compatibility
            .or(head.current.as_ref().map(|current| current.compatibility))
            .unwrap_or_default();
        if let Some(current) = head.current {
            let old = json_value(&current.schema_json)
                .map_err(|error| StoreError::Internal(format!("schema {}: {error}", current.schema_id)))?;
            if old == *value
                && current.status == SchemaStatus::Active
                && current.compatibility == compatibility
                && new
                    .description
                    .as_ref()
                    .is_none_or(|description| current.description.as_ref() == Some(description))
            {
                return Ok(SchemaRegistration::Unchanged(current));
            }
            let value = value.clone();
            let compared =
                bowline_runtime::compute(move || incompatibility(compatibility, &old, &value)).await;
            if let Some(problem) = compared.map_err(|error| StoreError::Internal(error.to_string()))? {
                let event_type = new.event_type.clone();
                let version = current.version;
                return Err(SchemaRegistrationError::Incompatible { event_type, version, problem });
            }
        }
        Ok(SchemaRegistration::Created(self.record(new, head.last_version.saturating_add(1), compatibility)))
    }

    fn check(&self, new: &NewSchema) -> Result<(), SchemaRegistrationError> {
        let bytes = new.schema_json.len();
        let max = self.config.schema_bytes_max;
        if bytes > max {
            return Err(SchemaRegistrationError::TooLarge { bytes, max });
        }
        new.check_fields()
    }

    fn record(&self, new: &NewSchema, version: u32, compatibility: SchemaCompatibility) -> SchemaRecord {
        let now = self.clock.now();
        SchemaRecord {
            schema_id: SchemaId::random(),
            tenant_id: new.tenant_id,
            event_type: new.event_type.clone(),
            version,
            schema_json: new.schema_json.clone(),
            status: SchemaStatus::Active,
            compatibility,
            description: new.description.clone(),
            created_at: now,
            updated_at: now,
            created_by: new.created_by.clone(),
        }
    }
}

async fn compile(record: SchemaRecord) -> Result<SchemaRule, StoreError> {
    let SchemaRecord { schema_id, version, schema_json, .. } = record;
    let compiled =
        bowline_runtime::compute(move || CompiledSchemaDocument::compile_stored(&schema_json)).await;
    let document = compiled.map_err(|error| StoreError::Internal(error.to_string()))?;
    if let Err(problem) = &document {
        let error = StoreError::damaged(problem);
        tracing::error!(component = "schemas", %schema_id, version, %error, "Stored schema can't be used");
    }
    Ok(SchemaRule { schema_id, version, document })
}
