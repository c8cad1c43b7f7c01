//! Reconstructs a delivery's request for display, with secrets masked.
//!
//! Requests are not stored. The code that sends them renders the event again with the action's current settings, and nothing
//! is sent. The signature is masked too, because a reader could otherwise replay the request.

use std::collections::BTreeMap;

use bowline_outbound::echo::MASK;
use bowline_outbound::guard::HttpRequest;
use bowline_outbound::input::AttemptInput;
use bowline_outbound::outcome::AttemptFailure;
use bowline_outbound::request_view::RequestView;
use bowline_store::StoreError;

use super::action::ActionChannelKind;
use super::secrets::HARMLESS_HEADERS;
use super::{ActionExecutor, SendableAction, url_secrets};
use crate::DeliveryService;
use crate::actions::job_input;
use crate::dispatch::CALL_OWNER;
use crate::tables::{AttemptRecord, JobRecord};

const BODY_BYTES_MAX: usize = 64 << 10;

fn http_view(mut request: HttpRequest) -> RequestView {
    let mut headers = BTreeMap::new();
    for (name, value) in &request.headers {
        let name = name.as_str();
        let is_secret =
            name == "webhook-signature" || (value.is_sensitive() && !HARMLESS_HEADERS.contains(&name));
        let displayed = if is_secret { MASK.as_bytes() } else { value.as_bytes() };
        headers.insert(name.to_owned(), String::from_utf8_lossy(displayed).into_owned());
    }
    // These fail only for a URL that cannot have credentials.
    let _ = (request.url.set_password(None), request.url.set_username(""));
    let body = request.body.map(|body| String::from_utf8_lossy(&body).into_owned());
    RequestView { method: request.method.to_string(), url: request.url.to_string(), headers, body }
}

fn mask_view(view: RequestView, action: &SendableAction) -> RequestView {
    let url = match view.url.is_empty() {
        true => action.destination.clone(),
        false => url_secrets::replace_secrets(&view.url, |_, _| Some(MASK.to_owned())),
    };
    let headers =
        view.headers.into_iter().map(|(name, value)| (name, action.echoed_secrets.mask(value))).collect();
    let body = view.body.map(|body| {
        let mut body = action.echoed_secrets.mask(body);
        if body.len() > BODY_BYTES_MAX {
            body.truncate(body.floor_char_boundary(BODY_BYTES_MAX));
            body.push_str("[truncated]");
        }
        body
    });
    RequestView { method: view.method, url: action.echoed_secrets.mask(url), headers, body }
}

impl ActionExecutor {
    async fn describe(
        &self,
        action: &SendableAction,
        input: &AttemptInput,
    ) -> Result<RequestView, AttemptFailure> {
        let renderer = &self.renderer;
        let mut view = match &action.kind {
            ActionChannelKind::Webhook(webhook) => http_view(webhook.request(renderer, input).await?),
            ActionChannelKind::Notice(notice) => http_view(notice.request(renderer, input).await?),
            ActionChannelKind::Telegram(chat) => {
                http_view(chat.describe(&self.telegram, renderer, input).await?)
            }
            ActionChannelKind::Email(email) => email.describe(renderer, input).await?,
            ActionChannelKind::Mcp(mcp) => mcp.describe(renderer, input).await?,
            ActionChannelKind::Nats(nats) => nats.describe(renderer, input).await?,
            ActionChannelKind::Native(native) => RequestView::message(
                "PERFORM",
                [],
                native.render_arguments(renderer, input).await?.to_string(),
            ),
        };
        if action.oauth.is_some() {
            view.headers.insert("authorization".to_owned(), MASK.to_owned());
        }
        Ok(mask_view(view, action))
    }
}

impl DeliveryService {
    /// Reconstructs the request of an attempt, or of the first attempt if none is given. The inner error
    /// explains why reconstruction is not possible.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub async fn reconstruct_request(
        &self,
        mut record: JobRecord,
        attempt: Option<&AttemptRecord>,
    ) -> Result<Result<RequestView, String>, StoreError> {
        let job_owner = record.job.owner;
        let action_id = record.job.action_id;
        // Rendering a named action's settings would reveal their undeclared secrets to any reader.
        if job_owner.kind == CALL_OWNER {
            return Ok(Err("the request of a call is recorded in its event `action.requested`".to_owned()));
        }
        let deleted = || Ok(Err("the action was deleted or replaced".to_owned()));
        let Some(owners) = self.0.owners.get(&job_owner.kind) else { return deleted() };
        let Some(owner) = owners.owner(job_owner.id).await? else { return deleted() };
        let Some(stored) = owner.actions.iter().find(|action| action.action_id == action_id) else {
            return deleted();
        };
        let Ok(action) = self.0.actions.load_action(record.job.tenant_id, stored) else {
            return Ok(Err("this process cannot read the action's settings or secrets".to_owned()));
        };
        let signed_event =
            if action.kind.sends_whole_event() { owners.signed_event(&record.job).await? } else { None };
        // A JSON array here is a reference to the event rather than the event itself.
        let event = if record.job.event.starts_with('[') { owners.event(&record.job).await? } else { None };
        if let Some(event) = event {
            record.job.event = event;
        }
        if let Some(event) =
            action.payload_use.event_with_original_payload(owners.as_ref(), &record.job).await?
        {
            record.job.event = event;
        }
        let (attempt, at) =
            attempt.map_or((1, record.due_at), |recorded| (recorded.attempt, recorded.executed_at));
        // The secrets are replaced before rendering, because masking cannot recognize every escaped form.
        let mut options = action.template_options();
        options.secrets.0.values_mut().for_each(|value| MASK.clone_into(value));
        let view = match job_input::attempt_input(&record, job_owner, &owner.name, options, at) {
            Ok(input) => {
                self.0.actions.describe(&action, &AttemptInput { attempt, signed_event, ..input }).await
            }
            Err(failure) => Err(failure),
        };
        Ok(view.map_err(|failure| action.echoed_secrets.mask(failure.text())))
    }
}
