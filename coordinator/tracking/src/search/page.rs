//! Pages of results.

use crate::error::{TrackingError, shown};
use crate::limits;

/// Which part of the results is wanted.
#[derive(Debug, Clone, Default)]
pub struct PageRequest {
    /// From 1 to 50,000; 1,000 by default.
    pub max_results: Option<i64>,
    /// The previous page's `next_token`, or empty for the first page.
    pub token: String,
}

/// One page of results.
#[derive(Debug, Clone, PartialEq)]
pub struct SearchPage<T> {
    pub items: Vec<T>,
    /// `None` on the last page.
    pub next_token: Option<String>,
}

impl PageRequest {
    /// Returns the requested part of `all`. As in MLflow, a token holds an offset.
    pub fn select<T>(
        &self,
        all: impl IntoIterator<Item = T>,
    ) -> Result<SearchPage<T>, TrackingError> {
        let wanted = self.max_results.unwrap_or(1_000);
        let size = usize::try_from(wanted).ok();
        let size = size.filter(|size| (1..=limits::PAGE_ITEMS_MAX).contains(size)).ok_or_else(|| {
            TrackingError::Invalid(format!(
                "Invalid value {wanted} for parameter 'max_results' supplied. It must be from 1 to {}.",
                limits::PAGE_ITEMS_MAX
            ))
        })?;
        let offset = match self.token.as_str() {
            "" => 0,
            token => token.parse::<usize>().map_err(|_| {
                let why = format!("Invalid page token '{}'; start the search again", shown(token));
                TrackingError::Invalid(why)
            })?,
        };
        let mut rest = all.into_iter().skip(offset).fuse();
        let items: Vec<T> = rest.by_ref().take(size).collect();
        Ok(SearchPage { items, next_token: rest.next().map(|_| (offset + size).to_string()) })
    }
}
