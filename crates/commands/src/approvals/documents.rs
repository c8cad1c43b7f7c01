//! `bowline approvals attach` and `download`.
//!
//! A download is verified against the hash recorded in the request. The user must always name the output
//! file, because the document's name was chosen by someone else.

use std::fs;
use std::path::{Path, PathBuf};

use bowline_approvals::proof::hash_of_document;
use bowline_approvals::responses::Approval;
use bowline_approvals::{Action, Document};
use bowline_client::Call;
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::output;
use bowline_terminal::short_id::IdArg;
use clap::Args;
use uuid::Uuid;

use super::review::{self, RequestViewKind, ReviewRecordStore};
use super::{API_PREFIX, ApprovalsConnectionArgs, decide, parse_data, print_response, show};

#[derive(Debug, Args)]
pub(super) struct AttachOptions {
    /// The request
    id: IdArg,
    /// The document
    file: PathBuf,
    /// Its name in the request [default: the file's name]
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
}

#[derive(Debug, Args)]
pub(super) struct DownloadOptions {
    /// The request
    id: IdArg,
    /// The document's name in the request
    name: String,
    /// The output file; `-` for standard output
    #[arg(long, value_name = "FILE")]
    out: PathBuf,
}

/// A local file that is to be attached.
pub(super) struct DocumentUpload {
    name: String,
    document: Document,
    content: Vec<u8>,
}

impl DocumentUpload {
    pub(super) fn read(path: &Path) -> Result<Self, CommandError> {
        let unreadable =
            |problem: String| CommandError::usage(format!("cannot read {}: {problem}", path.display()));
        let name = path.file_name().and_then(|name| name.to_str());
        let name = name.ok_or_else(|| unreadable("its name is not UTF-8".to_owned()))?.to_owned();
        let content = fs::read(path).map_err(|error| unreadable(error.to_string()))?;
        let document = Document { sha256: hash_of_document(&content), bytes: content.len() as u64 };
        Ok(Self { name, document, content })
    }

    pub(super) fn is_attached_to(&self, request: &Approval) -> bool {
        request.documents.get(&self.name) == Some(&self.document)
    }

    /// Attaches the file to a request, and returns the response.
    pub(super) async fn send(
        self,
        context: &CommandContext,
        listener: &ApprovalsConnectionArgs,
        id: Uuid,
    ) -> Result<String, CommandError> {
        let Self { name, document: Document { sha256, bytes }, content } = self;
        let request = id.to_string();
        let path = [API_PREFIX.as_slice(), &["workflow-instances", &request, "documents"]].concat();
        let call = listener
            .add_organization_header(Call::post_bytes(&path, content.into()).query("name", Some(&name)));
        let action = Action::Document { name, sha256, bytes };
        decide::send_action(context, listener, &call, |approval_id, record| {
            approval_id == id && record.action == action
        })
        .await
    }
}

pub(super) async fn attach(
    context: &CommandContext,
    listener: &ApprovalsConnectionArgs,
    options: AttachOptions,
) -> CommandResult {
    context.reject_curl()?;
    let mut upload = DocumentUpload::read(&options.file)?;
    upload.name = options.name.unwrap_or(upload.name);
    let reviews = ReviewRecordStore::open(context, listener).await?;
    let id = listener.resolve(context, &options.id).await?;
    let before = review::fetch(context, listener, id).await?;
    let response = upload.send(context, listener, id).await?;
    // Record the result as seen, because the user need not review their own upload. Skip this if someone else
    // has also changed the request, so that their change is not hidden.
    let after: Approval = parse_data(&response)?;
    if after.version == before.version + 1 && matches!(reviews.compare(&before), Ok(None)) {
        reviews.record(&after, RequestViewKind::Result);
    }
    print_response(context, &response, show::print_request)
}

pub(super) async fn download(
    context: &CommandContext,
    listener: &ApprovalsConnectionArgs,
    options: DownloadOptions,
) -> CommandResult {
    context.reject_curl()?;
    let DownloadOptions { id, name, out } = options;
    let reviews = ReviewRecordStore::open(context, listener).await?;
    let id = listener.resolve(context, &id).await?;
    let current = review::fetch(context, listener, id).await?;
    let document = current.documents.get(&name).ok_or_else(|| {
        CommandError::negative_result(format!("the request has no document named {name:?}"))
            .with_hint(format!("list them with `bowline approvals show {id}`"))
    })?;
    let call =
        listener.get(&["workflow-instances", &id.to_string(), "documents", &document.sha256.to_string()]);
    let mut response = listener.client(context)?.open(&call).await?;
    let mut content = Vec::new();
    while content.len() as u64 <= document.bytes
        && let Some(chunk) = response.chunk().await?
    {
        content.extend_from_slice(&chunk);
    }
    if hash_of_document(&content) != document.sha256 {
        return Err(CommandError::negative_result(
            "the download does not match the document's hash; nothing was written",
        ));
    }
    if out == Path::new("-") {
        output::raw(&content)?;
    } else {
        fs::write(&out, content)
            .map_err(|error| CommandError::usage(format!("cannot write {}: {error}", out.display())))?;
    }
    reviews.record(&current, RequestViewKind::Partial);
    Ok(CommandExitCode::Done)
}
