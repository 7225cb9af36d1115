//! Pages of results.

use runyard_search::SearchPage;

use crate::error::{TrackingError, escape_for_message};
use crate::limits;

/// Which part of the results is wanted.
#[derive(Debug, Clone, Default)]
pub struct PageRequest {
    /// From 1 to 50,000; 1,000 by default.
    pub max_results: Option<i64>,
    /// The previous page's `next_token`, or empty for the first page.
    pub token: String,
}

impl PageRequest {
    /// Returns the requested part of `results`. As in MLflow, a token holds an offset.
    pub fn select<T>(
        &self,
        results: impl IntoIterator<Item = T>,
    ) -> Result<SearchPage<T>, TrackingError> {
        let max_results = self.max_results.unwrap_or(1_000);
        let size = usize::try_from(max_results).ok();
        let size = size.filter(|size| (1..=limits::PAGE_ITEMS_MAX).contains(size)).ok_or_else(|| {
            TrackingError::Invalid(format!(
                "Invalid value {max_results} for parameter 'max_results' supplied. It must be from 1 to {}.",
                limits::PAGE_ITEMS_MAX
            ))
        })?;
        let offset = match self.token.as_str() {
            "" => 0,
            token => token.parse::<usize>().map_err(|_| {
                let message = format!(
                    "Invalid page token '{}'; start the search again",
                    escape_for_message(token)
                );
                TrackingError::Invalid(message)
            })?,
        };

        let results = results.into_iter().enumerate().skip(offset);
        Ok(SearchPage::fill(results, |items| items.len() == size, |index| (index + 1).to_string()))
    }
}
