//! The result type of handlers, and the conversion of the tracking store's errors.

use axum::Json;
use runyard_tracking::TrackingError;
use runyard_transport::retry::busy;
use serde_json::Value;

pub(crate) use crate::mlflow_error::MlflowError;

pub(crate) type MlflowResult = Result<Json<Value>, MlflowError>;

impl From<TrackingError> for MlflowError {
    fn from(error: TrackingError) -> Self {
        match error {
            TrackingError::NotFound(message) => Self::not_found(message),
            TrackingError::AlreadyExists(message) => Self::already_exists(message),
            TrackingError::Invalid(message) => Self::invalid(message),
            TrackingError::Refused(message) => Self::exhausted(message),
            TrackingError::Busy(message) => busy(message).into(),
            TrackingError::Unavailable(message) => Self::unavailable(message),
            TrackingError::Internal(message) => Self::internal(message),
        }
    }
}
