//! Lines for the user that do not end an operation.

use std::sync::Arc;

type ShowLine = dyn Fn(&str) + Send + Sync;

/// Where such lines go. By default they are dropped.
#[derive(Clone, Default)]
pub(crate) struct Notices(Option<Arc<ShowLine>>);

impl Notices {
    pub(crate) fn new(show: impl Fn(&str) + Send + Sync + 'static) -> Self {
        Self(Some(Arc::new(show)))
    }

    pub(crate) fn show(&self, line: &str) {
        if let Some(show) = &self.0 {
            show(line);
        }
    }
}
