//! Connects the MLflow routes to this coordinator.

#[cfg(test)]
mod tests;

use std::sync::Arc;

use runyard_mlflow::MlflowContext;

use crate::context::ServerContext;

/// Returns the subset of handles that makes up an [`MlflowContext`].
pub(crate) fn context(ctx: &ServerContext) -> MlflowContext {
    MlflowContext {
        replicated: ctx.replicated.clone(),
        store: Arc::clone(&ctx.store),
        tracking: ctx.tracking.clone(),
        auth: ctx.auth_context(),
    }
}
