//! The node's record of the resources that each file created, and the removal of those that the file no
//! longer names.
//!
//! When in doubt, a resource is kept. One that existed before the file was applied, has been replaced since,
//! or is also named by another file is never pruned.

use std::fs;
use std::path::Path;

use bowline_client::Call;
use bowline_terminal::exit::CommandError;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use uuid::Uuid;

use super::api::{ApplyApiClient, ListedResourceIdentity, json_to_string};
use super::file::{ApplyResourceKind, DeclaredResource};

/// The records of one organization, as seen from one file.
pub(super) struct AppliedResourceInventory {
    own_record: Option<AppliedFileRecord>,
    other_records: Vec<AppliedFileRecord>,
}

/// A resource that the file created and no longer names.
pub(super) struct OrphanedResource {
    pub(super) kind: ApplyResourceKind,
    pub(super) name: String,
    /// The reason why the resource cannot be pruned, if any.
    pub(super) prune_blocker: Option<&'static str>,
    /// The name or ID that identifies the resource in API paths.
    pub(super) key: String,
}

#[derive(Deserialize)]
struct AppliedFileRecord {
    name: String,
    resources: Vec<InventoryEntry>,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct InventoryEntry {
    kind: String,
    name: String,
    /// The resource's [`fingerprint`]. It is removed when another file names the resource.
    #[serde(skip_serializing_if = "Option::is_none")]
    id: Option<String>,
}

/// The name of a file's record: its `id`, or else a hash of this machine's identity and its absolute path.
pub(super) fn record_name(id: Option<String>, file: &Path) -> Option<String> {
    if let Some(id) = id {
        return Some(format!("id-{id}"));
    }
    let path = fs::canonicalize(file).ok().filter(|path| file != Path::new("-") && path.is_file())?;
    let host = fs::read("/proc/sys/kernel/hostname").ok()?;
    let machine = fs::read("/etc/machine-id").unwrap_or_default();
    let location = [host, machine, path.into_os_string().into_encoded_bytes()].join(&0);
    Some(format!("path-{}", Uuid::new_v5(&Uuid::NAMESPACE_URL, &location)))
}

impl AppliedResourceInventory {
    /// Loads the records. Fails if `is_required` is set and the file cannot have a record.
    pub(super) async fn load(
        api: &ApplyApiClient,
        name: Option<String>,
        is_required: bool,
    ) -> Result<Self, CommandError> {
        if is_required && name.is_none() {
            return Err(CommandError::usage("--prune cannot identify a file that has no path")
                .with_hint("add `id: NAME` to the file"));
        }
        let mut others: Vec<AppliedFileRecord> =
            match api.request_data(Call::get(&["api", "v1", "applied-files"])).await {
                // The key cannot read the records, or the node lacks their subsystem.
                Err(error) if !is_required && matches!(error.status(), Some(403 | 501)) => {
                    return Ok(Self { own_record: None, other_records: Vec::new() });
                }
                records => records?,
            };
        let own = name.map(|name| match others.iter().position(|record| record.name == name) {
            Some(index) => others.remove(index),
            None => AppliedFileRecord { name, resources: Vec::new() },
        });
        Ok(Self { own_record: own, other_records: others })
    }

    /// Returns the orphans that still exist, ordered so that each precedes the kinds that it can refer to.
    pub(super) async fn orphans(
        &self,
        api: &ApplyApiClient,
        file: &[DeclaredResource],
    ) -> Result<Vec<OrphanedResource>, CommandError> {
        let mut orphans = Vec::new();
        for kind in ApplyResourceKind::ALL.into_iter().rev() {
            let entries = self.own_record.iter().flat_map(|own| &own.resources);
            for entry in entries.filter(|entry| entry.kind == kind.noun() && !entry.is_in(file)) {
                let Some(stored) = fetch_stored(api, kind, &entry.name).await? else { continue };
                let obstacle = match &entry.id {
                    _ if matches!(kind, ApplyResourceKind::Schema | ApplyResourceKind::Contract) => {
                        Some("schemas and contracts are never pruned")
                    }
                    None => Some("another file has also named it"),
                    Some(id) if *id != fingerprint(kind, &stored) => {
                        Some("it was replaced outside this file")
                    }
                    Some(_) => None,
                };
                let key = node_id(kind, &stored).unwrap_or_else(|| entry.name.clone());
                orphans.push(OrphanedResource {
                    kind,
                    name: entry.name.clone(),
                    prune_blocker: obstacle,
                    key,
                });
            }
        }
        Ok(orphans)
    }

    /// Prevents other files from pruning the resources that this file names.
    pub(super) async fn protect_from_pruning(
        &mut self,
        api: &ApplyApiClient,
        file: &[DeclaredResource],
    ) -> Result<(), CommandError> {
        for record in &mut self.other_records {
            let mut entries = record.resources.clone();
            entries.iter_mut().filter(|entry| entry.is_in(file)).for_each(|entry| entry.id = None);
            record.save(api, entries).await?;
        }
        Ok(())
    }

    /// Records the resources in `written`, each of which is paired with its previous state. If `remaining` is
    /// known, all other orphans are removed from the record.
    pub(super) async fn record(
        &mut self,
        api: &ApplyApiClient,
        file: &[DeclaredResource],
        written: &[(&DeclaredResource, Option<Value>)],
        remaining: Option<&[OrphanedResource]>,
    ) -> Result<(), CommandError> {
        let Some(own) = &mut self.own_record else { return Ok(()) };
        let mut entries = own.resources.clone();
        if let Some(remaining) = remaining {
            entries.retain(|entry| {
                entry.is_in(file) || remaining.iter().any(|orphan| entry.matches(orphan.kind, &orphan.name))
            });
        }
        for (DeclaredResource { kind, name, .. }, previous) in written {
            let is_own = previous.as_ref().is_none_or(|previous| {
                entries
                    .iter()
                    .any(|entry| entry.matches(*kind, name) && entry.id == Some(fingerprint(*kind, previous)))
            });
            if is_own && let Some(stored) = fetch_stored(api, *kind, name).await? {
                entries.retain(|entry| !entry.matches(*kind, name));
                let id = Some(fingerprint(*kind, &stored));
                entries.push(InventoryEntry { kind: kind.noun().to_owned(), name: name.clone(), id });
            }
        }
        own.save(api, entries).await
    }
}

impl OrphanedResource {
    /// Creates an orphan for a stored action that can be deleted unconditionally.
    #[cfg(feature = "triggers")]
    pub(super) fn action(name: String) -> Self {
        Self { kind: ApplyResourceKind::Action, key: name.clone(), name, prune_blocker: None }
    }

    pub(super) async fn delete(&self, api: &ApplyApiClient) -> Result<(), CommandError> {
        let call = match self.kind {
            ApplyResourceKind::Workflow => Call::delete(&["approvals", "api", "v1", "workflows", &self.key]),
            kind => Call::delete(&["api", "v1", &kind.collection(), &self.key])
                .query("force", (kind == ApplyResourceKind::Agent).then_some(true)),
        };
        api.request_text(call)
            .await
            .map(drop)
            .map_err(|error| self.annotate_failure(error.into(), "the file was applied"))
    }

    /// Fails if the API key is not permitted to delete the resource.
    pub(super) async fn check_deletion(&self, api: &ApplyApiClient) -> Result<(), CommandError> {
        if matches!(self.kind, ApplyResourceKind::Endpoint | ApplyResourceKind::Trigger) {
            // An empty update needs the same permissions as a deletion. A damaged trigger fails validation
            // with 400, but can still be deleted.
            return match api
                .check(&["api", "v1", &self.kind.collection(), &self.key, "check"], &json!({}))
                .await
            {
                Err(error) if error.status() != Some(400) => Err(error.into()),
                _ => Ok(()),
            };
        }
        Ok(api.require_admin().await?)
    }

    /// Adds context to a failure: the resource's name and the state that the node is left in.
    pub(super) fn annotate_failure(&self, failure: CommandError, state: &str) -> CommandError {
        let cause =
            format!("cannot delete the {} {}: {}; {state}", self.kind.noun(), self.name, failure.cause);
        CommandError { cause, ..failure }
    }
}

impl AppliedFileRecord {
    async fn save(&mut self, api: &ApplyApiClient, entries: Vec<InventoryEntry>) -> Result<(), CommandError> {
        if entries != self.resources {
            api.request_text(Call::put(
                &["api", "v1", "applied-files", &self.name],
                &json!({ "resources": entries }),
            )?)
            .await?;
            self.resources = entries;
        }
        Ok(())
    }
}

impl InventoryEntry {
    fn matches(&self, kind: ApplyResourceKind, name: &str) -> bool {
        self.kind == kind.noun() && kind.is_same_name(&self.name, name)
    }

    fn is_in(&self, file: &[DeclaredResource]) -> bool {
        file.iter().any(|resource| self.matches(resource.kind, &resource.name))
    }
}

/// Fetches the stored resource. Kinds that are never pruned are not fetched, and yield `Value::Null`.
async fn fetch_stored(
    api: &ApplyApiClient,
    kind: ApplyResourceKind,
    name: &str,
) -> Result<Option<Value>, CommandError> {
    match kind {
        ApplyResourceKind::Schema
        | ApplyResourceKind::Contract
        | ApplyResourceKind::Setting
        | ApplyResourceKind::McpServer => Ok(Some(Value::Null)),
        ApplyResourceKind::Agent => api.agent(name).await,
        ApplyResourceKind::Workflow
        | ApplyResourceKind::Action
        | ApplyResourceKind::Endpoint
        | ApplyResourceKind::Trigger
        | ApplyResourceKind::InboundSource => {
            Ok(api.find::<ListedResourceIdentity>(kind, name).await?.map(|stored| stored.document))
        }
    }
}

/// The ID that the node gave the resource when it was created.
fn node_id(kind: ApplyResourceKind, stored: &Value) -> Option<String> {
    match kind {
        ApplyResourceKind::Agent => Some(json_to_string(&stored["agent_id"])),
        ApplyResourceKind::Workflow | ApplyResourceKind::Endpoint | ApplyResourceKind::Trigger => {
            Some(json_to_string(&stored["id"]))
        }
        ApplyResourceKind::Schema
        | ApplyResourceKind::Contract
        | ApplyResourceKind::Setting
        | ApplyResourceKind::Action
        | ApplyResourceKind::McpServer
        | ApplyResourceKind::InboundSource => None,
    }
}

/// Distinguishes a resource from a later one with the same name: its ID, or else a hash of its definition.
fn fingerprint(kind: ApplyResourceKind, stored: &Value) -> String {
    node_id(kind, stored).unwrap_or_else(|| {
        let definition = json!([stored["definition_hash"], stored["format"], stored["store_id"]]);
        Uuid::new_v5(&Uuid::NAMESPACE_OID, definition.to_string().as_bytes()).to_string()
    })
}
