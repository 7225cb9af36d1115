//! Pairs a handler with its row in `policy`.

use axum::handler::Handler;
use axum::http::Method;
use axum::routing::{MethodFilter, MethodRouter, on};

use crate::context::MlflowContext;
use crate::policy::{MLFLOW_CALLS, MlflowPolicy};

/// A handler and the policy that guards it.
#[derive(Debug)]
pub(crate) struct MlflowRoute {
    pub(crate) policy: &'static MlflowPolicy,
    pub(crate) handler: MethodRouter<MlflowContext>,
}

/// Declares the handler of `call`, which is spelled as in its policy.
///
/// # Panics
/// If the call has no policy. A test builds every route.
pub(crate) fn route<H, T>(call: &str, handler: H) -> MlflowRoute
where
    H: Handler<T, MlflowContext>,
    T: 'static,
{
    let policy = MLFLOW_CALLS.iter().find(|policy| policy.rpc_policy.path == call);
    let policy = policy.unwrap_or_else(|| panic!("`{call}` has no row in policy.rs"));
    let method = policy.method().parse::<Method>().ok();
    let method = method.and_then(|method| MethodFilter::try_from(method).ok());
    MlflowRoute { policy, handler: on(method.expect("a policy starts with a method"), handler) }
}
