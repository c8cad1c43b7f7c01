//! Read-only scans of all organizations' rows for `doctor`.
//!
//! Rows are streamed into an accumulator, so memory does not grow with the table. The statements have no parameters and
//! are valid on both engines.

use bowline_store::tables::postgres::refuse;
use bowline_store::tables::sqlite::fixed;
use bowline_store::{Diagnostics, Reader, StoreError};
use bowline_types::TenantId;
use futures_util::TryStreamExt as _;
use serde::de::DeserializeOwned;
use sqlx::PgConnection;
use uuid::Uuid;

use super::parse;

/// Every person.
pub(crate) const PEOPLE: &str = "SELECT tenant_id, person FROM approval_people";

/// Published workflows.
pub(crate) const WORKFLOWS: &str =
    "SELECT tenant_id, body FROM approval_entries WHERE kind = 0 AND status = 'PUBLISHED'";

/// Requests that are submitted and have not ended.
pub(crate) const PENDING: &str = "SELECT tenant_id, body FROM approval_entries
     WHERE kind = 1 AND status IN ('PENDING_APPROVAL', 'ESCALATED')";

/// Ended requests, except those that are approved under the current rules.
pub(crate) const POSSIBLY_CORRECTED: &str = r#"SELECT tenant_id, body FROM approval_entries
     WHERE kind = 1 AND status NOT IN ('DRAFT', 'PENDING_APPROVAL', 'ESCALATED')
     AND (status <> 'APPROVED' OR substr(body, 1, 15) <> '{"rowFormat":2,')"#;

/// Folds the rows of one of this module's statements into `state`.
pub(crate) async fn scan<S: Send + 'static, T: DeserializeOwned + 'static>(
    inspector: &dyn Diagnostics,
    sql: &'static str,
    mut state: S,
    visit: fn(&mut S, TenantId, T),
) -> Result<S, StoreError> {
    match inspector.reader().await? {
        Reader::Sqlite(file) => {
            let scanned = file.run(move |connection| {
                let mut select = connection.prepare(sql)?;
                let mut rows = select.query([])?;
                while let Some(row) = rows.next()? {
                    visit(
                        &mut state,
                        TenantId::from_bytes(fixed(row, 0)?),
                        parse(&row.get::<_, String>(1)?)?,
                    );
                }
                Ok(state)
            });
            scanned.await
        }
        Reader::Postgres(mut server) => {
            let connection: &mut PgConnection = &mut server;
            let mut rows = sqlx::query_as::<_, (Uuid, String)>(sql).fetch(connection);
            while let Some((tenant, body)) = rows.try_next().await.map_err(|error| refuse(&error))? {
                visit(&mut state, TenantId::new(tenant), parse(&body)?);
            }
            Ok(state)
        }
    }
}
