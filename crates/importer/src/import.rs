//! The state of one import run: the target node, the report, and the progress saved for the next run.
//!
//! An import writes two kinds of metadata. Records document where data came from. They are signed events in
//! each organization's `imports` stream, so they are backed up, exported and provable like any other event.
//! Marks are the importer's internal progress markers, such as how much of a stream has been imported.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use bowline_causation::{AutomationRegistry, CausationJournal, NewJournalEvent, names, restores};
use bowline_event_log::EventLogHandle;
use bowline_node::Config;
use bowline_store::{StoreError, shared_records};
use bowline_types::{StreamId, TenantId, Timestamp};
use bowline_ves::{SecretKey, SequencerSigner};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use crate::{ImportError, ImportProgress, ImportReport, Options};

/// The state of a run, passed to each product's module.
#[derive(Debug)]
pub(crate) struct ImportRun<'a> {
    pub(crate) config: &'a Config,
    pub(crate) options: &'a Options,
    pub(crate) progress: &'a dyn ImportProgress,
    pub(crate) line: EventLogHandle,
    /// The journal and the ports provided by the node's subsystems.
    pub(crate) automation: AutomationRegistry,
    pub(crate) report: ImportReport,
    /// The organizations whose origin this run has recorded.
    origin_recorded: HashSet<TenantId>,
}

impl<'a> ImportRun<'a> {
    pub(crate) async fn begin(
        config: &'a Config,
        automation: AutomationRegistry,
        options: &'a Options,
        progress: &'a dyn ImportProgress,
    ) -> Result<Self, ImportError> {
        let line = automation.journal().line().clone();
        Ok(Self {
            config,
            options,
            progress,
            line,
            automation,
            report: ImportReport::default(),
            origin_recorded: HashSet::new(),
        })
    }

    /// Returns the signer for imported events. Its receipts use the node's key with the sequencer ID
    /// [`names::IMPORT_SEQUENCER`]. That ID tells verifiers that the node did not order these events, and
    /// prevents triggers from matching them.
    pub(crate) async fn history_signer(&self) -> Result<Arc<SequencerSigner>, ImportError> {
        let key = SecretKey::from_seed(self.line.current_signer().key.seed());
        let sequencer_id = names::IMPORT_SEQUENCER;
        let public_key = key.public().to_bytes();
        let record =
            self.line.store.register_sequencer_key(sequencer_id, public_key, self.line.clock.now()).await?;
        Ok(Arc::new(SequencerSigner { sequencer_id, key_version: record.key_version, key }))
    }

    /// Returns the time of the most recent restore that covers `stream`. Events written to the stream now
    /// must not be dated earlier, because verifiers would treat their receipts as lost in the restore.
    pub(crate) async fn restored_at(&self, stream: StreamId) -> Result<Option<Timestamp>, StoreError> {
        let mut latest = None;
        let note_time = |record: &restores::RestoreRecord| {
            latest = latest.max(record.survivor(stream.store_id).map(|_| record.at));
            false
        };
        restores::find(self.line.store.as_ref(), stream.tenant_id, note_time).await?;
        Ok(latest)
    }

    /// Records that an organization has data from `source`, a description that contains no credentials. Call
    /// this before writing the data.
    pub(crate) async fn record_origin(
        &mut self,
        tenant_id: TenantId,
        source: &Value,
    ) -> Result<(), ImportError> {
        // The nil tenant represents all organizations and has no streams.
        if tenant_id == TenantId::NIL || !self.origin_recorded.insert(tenant_id) {
            return Ok(());
        }
        self.append_record(tenant_id, "import.started", "source", json!({ "source": source })).await
    }

    /// Appends a signed record unless an identical one exists. `payload` MUST be an object, because the
    /// product's name is added to it.
    pub(crate) async fn append_record(
        &self,
        tenant_id: TenantId,
        event_type: &str,
        subject: &str,
        mut payload: Value,
    ) -> Result<(), ImportError> {
        payload["product"] = json!(self.options.product.as_str());
        let record = NewJournalEvent {
            stream: StreamId::new(tenant_id, names::IMPORTS_STORE),
            signer: names::JOURNAL_SIGNER,
            event_id: CausationJournal::pointer_id(&format!("{event_type}/{subject}/{payload}")),
            event_type: event_type.to_owned(),
            entity: (names::IMPORT.to_owned(), subject.to_owned()),
            base_version: None,
            payload,
        };
        Box::pin(self.automation.journal().record(record)).await?;
        Ok(())
    }

    /// Returns the value of one of this product's marks.
    pub(crate) async fn mark(&self, name: &str) -> Result<Option<String>, StoreError> {
        shared_records::get(&self.line.store.engine(), &self.mark_name(name)).await
    }

    /// Returns the marks whose names start with `prefix`, keyed by the rest of the name.
    pub(crate) async fn marks(&self, prefix: &str) -> Result<BTreeMap<String, String>, StoreError> {
        let prefix = self.mark_name(prefix);
        let records = shared_records::list(&self.line.store.engine(), &prefix).await?;
        Ok(records.into_iter().map(|(name, value)| (name[prefix.len()..].to_owned(), value)).collect())
    }

    /// Sets a mark. Call this after the write that the mark records, so that an interrupted import repeats
    /// the write instead of skipping it.
    pub(crate) async fn set_mark(&self, name: &str, value: &str) -> Result<(), ImportError> {
        let previous = self.mark(name).await?;
        if previous.as_deref() == Some(value) {
            return Ok(());
        }
        let engine = self.line.store.engine();
        if shared_records::compare_and_swap(&engine, &self.mark_name(name), previous, value.to_owned())
            .await?
            == value
        {
            return Ok(());
        }
        Err(ImportError::Target("another import is writing to this store; run one at a time".to_owned()))
    }

    fn mark_name(&self, name: &str) -> String {
        format!("import/{}/{name}", self.options.product.as_str())
    }
}

/// Returns a hash of `text`, which marks use to detect changes in the source.
pub(crate) fn fingerprint(text: &str) -> String {
    hex::encode(Sha256::digest(text))
}
