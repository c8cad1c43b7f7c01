//! Exports requests as one CSV file for a spreadsheet, with a column for each field.
//!
//! The columns depend on every row, so the file is built in memory. An export that exceeds a limit fails as a whole; it
//! is never truncated.

use std::collections::{BTreeMap, HashMap};

use axum::extract::State;
use axum::http::header;
use axum::response::IntoResponse;
use bowline_http::{AccessControl, LongWorkKind, QueryStringParams, ResponseBudget, routes};
use bowline_runtime::compute;
use bowline_types::{AgentId, Timestamp};
use serde::Deserialize;
use serde_json::Value;
use utoipa::IntoParams;
use utoipa_axum::router::OpenApiRouter;
use uuid::Uuid;

use super::{ApprovalListParams, build_list_query, build_row_filter};
use crate::api_error::ApprovalApiError;
use crate::caller::Caller;
use crate::fields::FieldType;
use crate::service::{ApprovalListItem, ApprovalService};
use crate::spreadsheet::{self, CsvDelimiter, DecimalMark, text_cell, time_cell};
use crate::tables::ApprovalListQuery;

const FILE_BYTES_MAX: usize = 16 << 20;
const FIELDS_MAX: usize = 1_000;
const SCAN_ROWS_MAX: usize = 1_000_000;
const PAGE_ROWS: usize = 200;

/// The bytes that each cell adds for its two quotes and a delimiter.
const CELL_OVERHEAD_BYTES: usize = 3;

const COLUMNS: [&str; 13] = [
    "id",
    "title",
    "status",
    "state",
    "workflow",
    "workflow_version",
    "requester",
    "created_utc",
    "ended_utc",
    "due_utc",
    "approvers",
    "proof_hash",
    "documents",
];
const BLOCKED_COLUMN: &str = "blocked_reason";

pub(super) fn routes() -> OpenApiRouter<ApprovalService> {
    OpenApiRouter::new().routes(routes!(export).into())
}

/// Export filters and CSV dialect.
#[derive(Deserialize, IntoParams)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct ExportQuery {
    /// Only those with this status, such as `PENDING_APPROVAL`.
    status: Option<String>,
    /// Only approvals in this workflow. Alias: `templateId`.
    #[serde(alias = "templateId")]
    workflow_id: Option<Uuid>,
    /// Only those that this person requested.
    #[param(value_type = Option<String>, format = "uuid")]
    created_by: Option<AgentId>,
    /// Only approvals assigned to this person: an ID or `me`.
    assigned_to: Option<String>,
    /// Only approvals that involve this person, as their customer or in any other way: an ID or `me`.
    customer_id: Option<String>,
    /// Only approvals whose title, requester name or field values contain all of these words, ignoring case.
    q: Option<String>,
    /// If true, only submitted requests that nobody can approve.
    #[serde(default)]
    blocked: bool,
    /// Only those created at or after this time.
    #[param(value_type = Option<String>, format = "date-time")]
    created_from: Option<Timestamp>,
    /// Only those created before this time.
    #[param(value_type = Option<String>, format = "date-time")]
    created_before: Option<Timestamp>,
    /// The field delimiter. Defaults to `comma`. Excel expects `semicolon` in regions with a decimal comma.
    #[serde(default)]
    #[param(inline)]
    delimiter: CsvDelimiter,
    /// The decimal separator. Defaults to `comma` if the delimiter is `semicolon`, and otherwise to `point`.
    #[param(inline)]
    decimal: Option<DecimalMark>,
}

/// Export all matching requests that the caller may read as CSV, newest first, with one column per field.
#[utoipa::path(get, path = "/export", operation_id = "export_approvals", tag = "approvals", params(ExportQuery), responses(
    (status = 200, description = "The file", content_type = "text/csv", body = String),
    (status = 422, description = "`EXPORT_TOO_LARGE`: narrow the filters")))]
async fn export(
    State(service): State<ApprovalService>,
    caller: Caller,
    access: AccessControl,
    budget: ResponseBudget,
    QueryStringParams(query): QueryStringParams<ExportQuery>,
) -> Result<impl IntoResponse, ApprovalApiError> {
    let _permit = access.acquire_work_permit(LongWorkKind::Computes, caller.tenant_id).await?;
    budget.reserve(FILE_BYTES_MAX).await?;
    let ExportQuery { delimiter, decimal, blocked, .. } = query;
    let query = ApprovalListParams {
        cursor: None,
        page: None,
        limit: None,
        status: query.status,
        workflow_id: query.workflow_id,
        created_by: query.created_by,
        assigned_to: query.assigned_to,
        customer_id: query.customer_id,
        q: query.q,
        blocked,
        created_from: query.created_from,
        created_before: query.created_before,
    };
    let mut listing = ApprovalListQuery { limit: PAGE_ROWS, ..build_list_query(&query, &caller)? };
    let mut table = CsvExportTable::new(blocked, decimal.unwrap_or(delimiter.decimal_mark()));
    let mut scanned = 0;
    loop {
        let page = service.instances(&caller, listing.clone(), build_row_filter(&query)?).await?;
        page.items.into_iter().try_for_each(|item| table.add(item))?;
        scanned += page.scanned;
        listing.before = page.before;
        if page.before.is_none() {
            break;
        }
        if scanned >= SCAN_ROWS_MAX {
            return Err(too_large(
                "examine more than 1,000,000 requests; filter by workflow, status or requester",
            ));
        }
    }
    let file = compute(move || table.write(delimiter)).await;
    let file = file.map_err(|error| ApprovalApiError::new(500, "INTERNAL_ERROR", error.to_string()))??;
    let headers = [
        (header::CONTENT_TYPE, "text/csv; charset=utf-8"),
        (header::CONTENT_DISPOSITION, "attachment; filename=\"requests.csv\""),
    ];
    Ok((headers, file))
}

fn too_large(problem: &str) -> ApprovalApiError {
    ApprovalApiError::new(422, "EXPORT_TOO_LARGE", format!("the export would {problem}"))
}

struct CsvExportTable {
    header: Vec<String>,
    /// The column of each field, by name.
    fields: HashMap<String, usize>,
    /// The cells of each row, with their column indexes.
    rows: Vec<Vec<(usize, String)>>,
    bytes: usize,
    decimal: DecimalMark,
}

impl CsvExportTable {
    fn new(is_blocked: bool, decimal: DecimalMark) -> Self {
        let header =
            COLUMNS.into_iter().chain(is_blocked.then_some(BLOCKED_COLUMN)).map(str::to_owned).collect();
        Self { header, fields: HashMap::new(), rows: Vec::new(), bytes: 0, decimal }
    }

    fn add(
        &mut self,
        ApprovalListItem { instance, blocked_reason }: ApprovalListItem,
    ) -> Result<(), ApprovalApiError> {
        let cells: [String; COLUMNS.len()] = [
            instance.id.to_string(),
            text_cell(&instance.title),
            instance.status().to_owned(),
            instance.here().map(|state| text_cell(&state.name)).unwrap_or_default(),
            text_cell(&instance.definition.name),
            instance.workflow_version.to_string(),
            text_cell(&instance.requester.name),
            time_cell(instance.created_at),
            instance.outcome().map(|_| time_cell(instance.entered_at)).unwrap_or_default(),
            instance.due_at().map(time_cell).unwrap_or_default(),
            text_cell(&instance.approver_names().join(", ")),
            instance.outcome().map(|_| format!("0x{}", instance.fingerprint())).unwrap_or_default(),
            text_cell(&instance.documents.keys().cloned().collect::<Vec<_>>().join(", ")),
        ];
        let mut row: Vec<_> =
            cells.into_iter().chain(blocked_reason.as_deref().map(text_cell)).enumerate().collect();
        let mut values: BTreeMap<String, Value> = match instance.data {
            Value::Object(members) => members.into_iter().collect(),
            Value::Null => BTreeMap::new(),
            other => BTreeMap::from([("data".to_owned(), other)]),
        };
        for field in &instance.definition.fields {
            let cell = match values.remove(&field.name).unwrap_or_default() {
                Value::String(date) if matches!(field.kind, FieldType::Date) => spreadsheet::date_cell(&date),
                value => spreadsheet::json_cell(&value, self.decimal),
            };
            row.push((self.column(&field.name), cell));
        }
        for (name, value) in values {
            row.push((self.column(&name), spreadsheet::json_cell(&value, self.decimal)));
        }
        row.retain(|(_, cell)| !cell.is_empty());
        self.bytes += row.iter().map(|(_, cell)| cell.len()).sum::<usize>();
        self.rows.push(row);
        if self.fields.len() > FIELDS_MAX {
            return Err(too_large("have more than 1,000 fields; filter by workflow or creation time"));
        }
        if self.bytes + self.rows.len() * self.header.len() * CELL_OVERHEAD_BYTES > FILE_BYTES_MAX {
            return Err(too_large("exceed 16 MiB; filter by creation time, workflow or status"));
        }
        Ok(())
    }

    /// Returns the index of a field's column, adding the column on first use. A field named like a built-in
    /// column such as `status` gets the prefix `data.`, so that it cannot be mistaken for that column.
    fn column(&mut self, name: &str) -> usize {
        *self.fields.entry(name.to_owned()).or_insert_with(|| {
            let is_reserved = COLUMNS
                .iter()
                .chain([&BLOCKED_COLUMN])
                .any(|column| column.eq_ignore_ascii_case(name.trim()));
            self.header.push(if is_reserved || name.starts_with("data.") {
                format!("data.{name}")
            } else {
                text_cell(name)
            });
            self.bytes += name.len();
            self.header.len() - 1
        })
    }

    fn write(self, delimiter: CsvDelimiter) -> Result<Vec<u8>, ApprovalApiError> {
        let width = self.header.len();
        let rows = self.rows.into_iter().map(|cells| {
            let mut row = vec![String::new(); width];
            for (column, cell) in cells {
                row[column] = cell;
            }
            row
        });
        Ok(spreadsheet::write(self.header, rows, delimiter))
    }
}
