//! Computes the ordering key of a job from its action's settings and its event.
//!
//! Owners do this before they insert the job, so it needs no secrets. The key is a digest of the whole rendered text, scoped to
//! the tenant and the receiver, so that an unreachable receiver delays no other.

use bowline_outbound::settings::ORDERING_KEY;
use bowline_outbound::template::{RenderContext, Template};
use bowline_store::StoreError;
use bowline_types::JSON_TREE_BYTES_MAX;
use reqwest::Url;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::original::{ORIGINAL_PAYLOAD, OriginalPayloadInclusion};
use super::parse_json_object;
use crate::JobOwners;
use crate::actions::job_input;
use crate::tables::ordering::OrderingKey;
use crate::tables::{ActionRecord, NewJob};

/// The settings that can hold the template, in order of precedence.
const KEY_TEMPLATE_SETTINGS: [&str; 2] = [ORDERING_KEY, "dedup_key_template"];

/// The work budget for rendering a key. It is much lower than a delivery's, because tenants share the
/// matching of a chain's events.
const WORK_BYTES_MAX: usize = 256 << 10;

/// How an action's jobs are ordered.
#[derive(Debug)]
pub struct OrderingRule {
    template: Template,
    fields: Vec<String>,
    receiver: String,
    owner_name: String,
}

impl OrderingRule {
    /// Returns `None` for an unordered action, and for one whose settings are too damaged to deliver.
    pub fn from_action(action: &ActionRecord, owner_name: &str) -> Option<Self> {
        if !KEY_TEMPLATE_SETTINGS.iter().any(|name| action.config.contains(name)) {
            return None;
        }
        let config = Value::Object(parse_json_object(&action.config).ok()?);
        let source = KEY_TEMPLATE_SETTINGS
            .iter()
            .find_map(|name| config[name].as_str())
            .filter(|source| !source.is_empty())?;
        let template = Template::parse(source).ok()?;
        let url = ["url", "server_url"].iter().find_map(|name| Url::parse(config[name].as_str()?).ok());
        // PagerDuty's URL is optional, and spelling out the default must not change the queue.
        let host = if action.action_type != "pagerduty" { url.as_ref().map(Url::authority) } else { None };
        let receiver = json!([action.action_type, host]).to_string();
        Some(Self { fields: template.names(), template, receiver, owner_name: owner_name.to_owned() })
    }

    /// Scopes the rule to this action, so that no other action shares its queues.
    #[must_use]
    pub fn scoped_to_action(self, action: &ActionRecord) -> Self {
        Self { receiver: action.action_id.to_string(), ..self }
    }

    /// Whether both rules order deliveries to the same receiver.
    pub fn has_same_receiver(&self, other: &Self) -> bool {
        self.receiver == other.receiver
    }

    /// Loads into `job` the event text that [`Self::key`] needs.
    ///
    /// # Errors
    /// Fails if the event cannot be read.
    pub async fn load_event(&self, owners: &dyn JobOwners, job: &mut NewJob) -> Result<(), StoreError> {
        if let Some(event) = owners.event(job).await? {
            job.event = event;
        }
        if self.fields.iter().any(|name| name.contains(ORIGINAL_PAYLOAD))
            && let Some(event) =
                OriginalPayloadInclusion::Always.event_with_original_payload(owners, job).await?
        {
            job.event = event;
        }
        Ok(())
    }

    /// Returns the ordering key of a job whose event text is loaded, or `None` if the key is blank. Jobs
    /// whose keys cannot be rendered share one queue, which keeps them in order.
    pub fn key(&self, job: &NewJob) -> Option<OrderingKey> {
        let text = self.render(job);
        if text.as_ref().is_some_and(|text| text.trim().is_empty()) {
            return None;
        }
        let scoped = json!([job.tenant_id.to_string(), self.receiver, text]).to_string();
        Some(OrderingKey(Sha256::digest(scoped.as_bytes()).into()))
    }

    fn render(&self, job: &NewJob) -> Option<String> {
        let source = job_input::event_source(job, job.owner, &self.owner_name, Default::default());
        let fields = match source.tree_bytes > JSON_TREE_BYTES_MAX {
            true => source.fields().ok()?,
            false => source.fields_named(&self.fields.iter().map(String::as_str).collect()).ok()?,
        };
        let mut rendering = RenderContext::new(&fields);
        rendering.limit_work(WORK_BYTES_MAX);
        self.template.render(&mut rendering, |value, out| out.push_str(value)).ok()
    }
}
