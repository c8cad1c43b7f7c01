//! The node's record of the resources that each file created, which shows those that the file no longer names.
//!
//! When in doubt, a resource is kept. One that existed before the file was applied, has been replaced since,
//! or is also named by another file is never disabled or pruned.

use std::fs;
use std::path::Path;

use bowline_client::Call;
use bowline_terminal::exit::CommandError;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use uuid::Uuid;

use super::api::{ApplyApiClient, ListedResourceIdentity, json_to_string};
use super::file::{ApplyResourceKind, DeclaredResource};
use super::orphans::OrphanedResource;

/// The records of one organization, as seen from one file.
pub(super) struct AppliedResourceInventory {
    own_record: Option<AppliedFileRecord>,
    other_records: Vec<AppliedFileRecord>,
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
    /// Whether it was disabled because the file no longer named it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    disabled: bool,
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
                    is_disabled: entry.disabled,
                    stored,
                });
            }
        }
        Ok(orphans)
    }

    /// Whether a run has disabled this resource because its file no longer named it.
    pub(super) fn has_disabled(&self, resource: &DeclaredResource) -> bool {
        let mut entries =
            self.own_record.iter().chain(&self.other_records).flat_map(|record| &record.resources);
        entries.any(|entry| entry.disabled && entry.matches(resource.kind, &resource.name))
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

    /// Records the resources in `written`, each of which is paired with its previous state. Orphans that are not
    /// in `remaining` are removed from the record.
    pub(super) async fn record(
        &mut self,
        api: &ApplyApiClient,
        file: &[DeclaredResource],
        written: &[(&DeclaredResource, Option<Value>)],
        remaining: &[OrphanedResource],
    ) -> Result<(), CommandError> {
        let is_written = |entry: &InventoryEntry| {
            written.iter().any(|(resource, _)| entry.matches(resource.kind, &resource.name))
        };
        for record in &mut self.other_records {
            let mut entries = record.resources.clone();
            entries.iter_mut().for_each(|entry| entry.disabled &= !is_written(entry));
            record.save(api, entries).await?;
        }
        let Some(own) = &mut self.own_record else { return Ok(()) };
        let mut entries = own.resources.clone();
        entries.retain_mut(|entry| {
            let orphan = remaining.iter().find(|orphan| entry.matches(orphan.kind, &orphan.name));
            entry.disabled = orphan.map_or(entry.disabled && !is_written(entry), |orphan| orphan.is_disabled);
            orphan.is_some() || entry.is_in(file)
        });
        for (DeclaredResource { kind, name, .. }, previous) in written {
            let is_own = previous.as_ref().is_none_or(|previous| {
                entries
                    .iter()
                    .any(|entry| entry.matches(*kind, name) && entry.id == Some(fingerprint(*kind, previous)))
            });
            if is_own && let Some(stored) = fetch_stored(api, *kind, name).await? {
                entries.retain(|entry| !entry.matches(*kind, name));
                let id = Some(fingerprint(*kind, &stored));
                entries.push(InventoryEntry {
                    kind: kind.noun().to_owned(),
                    name: name.clone(),
                    id,
                    disabled: false,
                });
            }
        }
        own.save(api, entries).await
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
