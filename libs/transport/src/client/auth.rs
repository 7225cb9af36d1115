//! Adds the user's token and other metadata to each request.

use std::fmt;

use tonic::metadata::{Ascii, MetadataValue};
use tonic::service::Interceptor;
use tonic::{Request, Status};

use crate::RequestKey;
use crate::token::UserToken;

/// Adds `authorization: Bearer …` to every request. Use it only on channels with a pinned CA.
#[derive(Clone)]
pub struct AuthInterceptor {
    header: Option<MetadataValue<Ascii>>,
    allows_stale_reads: bool,
    idempotency_key: Option<RequestKey>,
}

impl fmt::Debug for AuthInterceptor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AuthInterceptor").field("token", &self.header.is_some()).finish()
    }
}

impl AuthInterceptor {
    /// Creates an interceptor that sends `token`.
    pub fn new(token: &UserToken) -> Self {
        let mut header: MetadataValue<Ascii> = format!("Bearer {}", token.expose())
            .parse()
            .expect("a token contains only letters, digits and underscores");
        // Keeps the value out of logs and the HPACK compression table.
        header.set_sensitive(true);
        Self { header: Some(header), ..Self::without_token() }
    }

    /// Creates an interceptor that sends no token, so that agents and unauthenticated users can use
    /// the same client type.
    pub fn without_token() -> Self {
        Self { header: None, allows_stale_reads: false, idempotency_key: None }
    }

    /// Allows stale reads, so that requests are served even when there is no leader.
    #[must_use]
    pub fn with_stale_reads(self) -> Self {
        Self { allows_stale_reads: true, ..self }
    }

    /// Adds an idempotency key, so that all requests count as retries of one operation that is
    /// executed once.
    #[must_use]
    pub fn with_idempotency_key(self) -> Self {
        Self { idempotency_key: Some(RequestKey::generate()), ..self }
    }
}

impl Interceptor for AuthInterceptor {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(header) = &self.header {
            request.metadata_mut().insert("authorization", header.clone());
        }
        if self.allows_stale_reads {
            request.metadata_mut().insert("runyard-stale", MetadataValue::from_static("1"));
        }
        if let Some(idempotency_key) = &self.idempotency_key {
            idempotency_key.add_to_metadata(request.metadata_mut());
        }
        Ok(request)
    }
}
