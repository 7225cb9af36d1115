//! Reads request bodies within limits of size and time.

use std::time::Duration;

use axum::body::{Body, Bytes};
use http_body_util::{BodyExt as _, LengthLimitError, Limited};
use tokio::time::timeout;

use crate::error::MlflowError;

/// Maximum size of a JSON body. A batch of parameters and tags at MLflow's limits has 1.5 MB. The agent reads the metrics of a
/// stage only from bodies up to this size.
pub const JSON_BYTES_MAX: usize = 2 << 20;
/// Time allowed for a whole JSON body, or for the next piece of an upload.
const READ_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum time spent on reading a refused body.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(10);

/// Reads a whole JSON body into memory.
pub(crate) async fn buffer(mut body: Body) -> Result<Body, MlflowError> {
    let read = Limited::new(&mut body, JSON_BYTES_MAX).collect();
    match timeout(READ_TIMEOUT, read).await.map_err(|_| timeout_error())? {
        Ok(read) => Ok(Body::from(read.to_bytes())),
        Err(cause) if cause.is::<LengthLimitError>() => {
            discard(body).await;
            Err(MlflowError::too_large(format!(
                "the request is larger than {} MiB; log large values as artifacts",
                JSON_BYTES_MAX >> 20
            )))
        }
        Err(cause) => Err(read_error(&cause)),
    }
}

/// Returns the next piece of an upload, or `None` at its end.
pub(crate) async fn next_piece(body: &mut Body) -> Result<Option<Bytes>, MlflowError> {
    while let Some(frame) =
        timeout(READ_TIMEOUT, body.frame()).await.map_err(|_| timeout_error())?
    {
        if let Ok(piece) = frame.map_err(|cause| read_error(&cause))?.into_data() {
            return Ok(Some(piece));
        }
    }
    Ok(None)
}

/// Reads and drops the rest of a refused body. A client that is cut off while it sends never sees the error, and retries.
pub(crate) async fn discard(mut body: Body) {
    let read = async { while let Some(Ok(_)) = body.frame().await {} };
    // After the timeout, the client is cut off after all.
    let _ = timeout(DISCARD_TIMEOUT, read).await;
}

fn timeout_error() -> MlflowError {
    MlflowError::incomplete(format!(
        "timed out after {}s waiting for the request body",
        READ_TIMEOUT.as_secs()
    ))
}

fn read_error(cause: &dyn std::fmt::Display) -> MlflowError {
    MlflowError::incomplete(format!("failed to read the request body: {cause}"))
}
