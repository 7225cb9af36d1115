//! Reads the body of a stage's request.

use std::time::Duration;

use axum::body::{Body, BodyDataStream};
use bytes::Bytes;
use futures::StreamExt as _;

use super::error::EndpointError;

/// Maximum time that a client may pause while it sends or receives a body.
pub(super) const STALL_TIMEOUT: Duration = Duration::from_secs(120);

/// A request's body, in chunks.
#[derive(Debug)]
pub(super) struct RequestBody {
    /// `None` after the end or an error.
    chunks: Option<BodyDataStream>,
}

impl RequestBody {
    pub(super) fn new(body: Body) -> Self {
        Self { chunks: Some(body.into_data_stream()) }
    }

    pub(super) fn has_ended(&self) -> bool {
        self.chunks.is_none()
    }

    /// Returns the next chunk, or `None` at the end.
    ///
    /// # Cancel safety
    /// Cancel-safe: no chunk is lost.
    pub(super) async fn next(&mut self) -> Result<Option<Bytes>, EndpointError> {
        let Some(chunks) = &mut self.chunks else { return Ok(None) };
        let next = match tokio::time::timeout(STALL_TIMEOUT, chunks.next()).await {
            Ok(next) => next.transpose().map_err(|error| error.to_string()),
            Err(_) => Err(format!("nothing arrived for {} s", STALL_TIMEOUT.as_secs())),
        };
        if !matches!(next, Ok(Some(_))) {
            self.chunks = None;
        }
        next.map_err(|reason| {
            EndpointError::BadRequest(format!("failed to read the request: {reason}"))
        })
    }

    /// Reads until the end, or until there are more than `limit` bytes.
    pub(super) async fn read_prefix(&mut self, limit: usize) -> Result<Bytes, EndpointError> {
        let mut bytes = Vec::new();
        while bytes.len() <= limit
            && let Some(chunk) = self.next().await?
        {
            bytes.extend_from_slice(&chunk);
        }
        Ok(bytes.into())
    }

    pub(super) async fn discard_rest(&mut self) {
        while let Ok(Some(_)) = self.next().await {}
    }
}
