//! Reads paginated lists, with conditional requests for pages that were read before.
//!
//! Pages are requested by number. The URL in a `Link` header is never followed: it can name
//! another origin, as it does when a forge behind a proxy does not know its public address.

use std::any::Any;
use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use http::{HeaderValue, Method, StatusCode};
use serde::de::DeserializeOwned;

use crate::api::{API_REMEDY, ApiClient, ApiRequest};
use crate::error::ForgeError;
use crate::model::ForgeKind;

const PAGES_MAX: usize = 100;
/// Bounds the responses that make up one list, and those in the cache. Only the fields in use are
/// kept, which is usually a small fraction.
const BYTES_MAX: usize = 128 << 20;
const CACHED_PAGES_MAX: usize = 1024;

/// An element of a paginated list.
pub(crate) trait ListItem: DeserializeOwned + Clone + Send + Sync + 'static {
    /// Returns a unique number that grows with the time of creation.
    fn key(&self) -> u64;
}

/// Reads lists and keeps the pages that have an ETag.
#[derive(Default)]
pub(crate) struct PageReader {
    cache: Mutex<HashMap<String, CachedPage>>,
}

struct CachedPage {
    etag: HeaderValue,
    bytes: usize,
    page: Arc<dyn Any + Send + Sync>,
}

struct Page<T> {
    items: Vec<T>,
    bytes: usize,
    has_next: bool,
}

impl PageReader {
    /// Returns all items of the list at `path`, oldest first.
    pub(crate) async fn list<T: ListItem>(
        &self,
        api: &ApiClient,
        operation: &str,
        path: &str,
    ) -> Result<Vec<T>, ForgeError> {
        let mut items = BTreeMap::new();
        let mut add_items = |page: &Page<T>| {
            items.extend(page.items.iter().map(|item| (item.key(), item.clone())));
        };

        let mut page_count = 0;
        let mut total_bytes = 0;
        loop {
            page_count += 1;
            let page = self.page(api, operation, path, page_count).await?;
            add_items(&page);
            total_bytes += page.bytes;

            if !page.has_next {
                break;
            }
            if page_count == PAGES_MAX || total_bytes > BYTES_MAX {
                let cause = format!("the list is too long: it continues after page {page_count}");
                let remedy = "close pull requests or delete comments that are no longer needed";
                return Err(ForgeError::new(operation, cause, remedy));
            }
        }

        // A removal during the reading moves an unread item to a page that was already read.
        for number in (1..page_count).rev() {
            add_items(&*self.page(api, operation, path, number).await?);
        }
        Ok(items.into_values().collect())
    }

    async fn page<T: ListItem>(
        &self,
        api: &ApiClient,
        operation: &str,
        path: &str,
        number: usize,
    ) -> Result<Arc<Page<T>>, ForgeError> {
        let (size_key, size) =
            if api.kind == ForgeKind::Gitea { ("limit", 50) } else { ("per_page", 100) };
        let separator = if path.contains('?') { '&' } else { '?' };
        let path = format!("{path}{separator}{size_key}={size}&page={number}");

        let (etag, cached_page) = self.cached::<T>(&path).unzip();
        let request = ApiRequest::new(operation, Method::GET, &path).if_none_match(etag);
        let response = api.send(request).await?;
        if response.status == StatusCode::NOT_MODIFIED {
            let cause = "the server answered 304 to an unconditional request";
            return cached_page.ok_or_else(|| ForgeError::new(operation, cause, API_REMEDY));
        }

        let items: Vec<T> = api.parse(operation, &response)?;
        let has_next = response.header("link").is_some_and(|link| link.contains("rel=\"next\""))
            || response.header("x-next-page").is_some_and(|page| !page.is_empty())
            // A full page keeps its ETag when a further page appears. Gitea sends no ETags, and
            // returns all comments for every page number.
            || (api.kind != ForgeKind::Gitea && items.len() == size);

        let page = Arc::new(Page { items, bytes: response.body.len(), has_next });
        if let Some(etag) = response.headers.get("etag") {
            self.store(
                path,
                CachedPage { etag: etag.clone(), bytes: page.bytes, page: page.clone() },
            );
        }
        Ok(page)
    }

    fn cached<T: ListItem>(&self, path: &str) -> Option<(HeaderValue, Arc<Page<T>>)> {
        let cache = self.lock();
        let entry = cache.get(path)?;
        Some((entry.etag.clone(), Arc::clone(&entry.page).downcast().ok()?))
    }

    fn store(&self, path: String, page: CachedPage) {
        let mut cache = self.lock();
        let bytes: usize = cache.values().map(|entry| entry.bytes).sum();
        // In a full cache, most entries belong to closed pull requests. The rest cost one request each.
        if cache.len() >= CACHED_PAGES_MAX || bytes > BYTES_MAX {
            cache.clear();
        }
        cache.insert(path, page);
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<String, CachedPage>> {
        self.cache.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
