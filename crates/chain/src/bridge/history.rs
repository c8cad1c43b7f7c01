//! Searches the transaction history of an account for rows that another process wrote.
//!
//! This prevents duplicate anchors and metadata after a takeover. An account is read backwards, once per term. Contract
//! operations need more than this, because a history lacks pending transactions: see `effects`.

use std::collections::HashMap;
use std::sync::Arc;

use bowline_accumulate::{AccountUrl, Client, ClientError, ListedTransaction, Status};
use bowline_ves::Hash;
use tokio::sync::Mutex;

use super::content::{height_in, row_name};
use crate::model::Height;

/// Transactions per request.
const PAGE: u64 = 100;

/// The names of rows that an account has, each with its transaction.
type Names = Arc<HashMap<String, Hash>>;

/// The names of rows on the network, by account. An account is read once.
#[derive(Debug)]
pub(super) struct Known {
    names: Mutex<HashMap<AccountUrl, Names>>,
    /// The most rows that can overtake an older one: the outbox's capacity.
    disorder_max: usize,
}

impl Known {
    pub(super) fn new(disorder_max: usize) -> Self {
        Self { names: Mutex::default(), disorder_max }
    }

    /// The transaction that executed the row with this memo, if any. Rows of blocks up to `done_through` are
    /// not searched.
    pub(super) async fn find(
        &self,
        client: &Client,
        account: &AccountUrl,
        memo: &str,
        done_through: Height,
    ) -> Result<Option<Hash>, ClientError> {
        let mut known = self.names.lock().await;
        let names = match known.get(account) {
            Some(names) => Arc::clone(names),
            None => {
                let names = Arc::new(self.names_of(client, account, done_through).await?);
                known.insert(account.clone(), Arc::clone(&names));
                names
            }
        };
        Ok(names.get(row_name(memo)).copied())
    }

    /// Clears the cache, since another node may have written meanwhile.
    pub(super) async fn clear(&self) {
        self.names.lock().await.clear();
    }

    /// The names of an account's rows for blocks after `done_through`.
    async fn names_of(
        &self,
        client: &Client,
        account: &AccountUrl,
        done_through: Height,
    ) -> Result<HashMap<String, Hash>, ClientError> {
        let (mut names, mut old) = (HashMap::new(), 0);
        let mut pages = Pages::new(client, account).await?;
        while old <= self.disorder_max
            && let Some(page) = pages.next(client, account).await?
        {
            for transaction in page.iter().rev() {
                match height_in(&transaction.memo) {
                    Some(height) if height > done_through => {
                        names.insert(row_name(&transaction.memo).to_owned(), transaction.hash);
                        old = 0;
                    }
                    Some(_) => old += 1,
                    None => {}
                }
            }
        }
        Ok(names)
    }
}

/// The transactions of an account, a page at a time, from the last one back.
pub(super) struct Pages {
    /// The number of transactions not read yet.
    left: u64,
}

impl Pages {
    pub(super) async fn new(client: &Client, account: &AccountUrl) -> Result<Self, ClientError> {
        match client.transactions(account, 0, 1).await {
            Ok(range) => Ok(Self { left: range.total }),
            // An account that is not there has no transactions.
            Err(ClientError::Refused(refusal)) if refusal.status == Status::NOT_FOUND => Ok(Self { left: 0 }),
            Err(error) => Err(error),
        }
    }

    pub(super) async fn next(
        &mut self,
        client: &Client,
        account: &AccountUrl,
    ) -> Result<Option<Vec<ListedTransaction>>, ClientError> {
        if self.left == 0 {
            return Ok(None);
        }
        let start = self.left.saturating_sub(PAGE);
        let range = client.transactions(account, start, self.left - start).await?;
        self.left = start;
        Ok(Some(range.transactions))
    }
}
