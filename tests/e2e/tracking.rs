//! Tests experiment tracking: MLflow clients, TensorBoard event files and the comparison of runs.

mod compare;
mod conformance;
mod durability;
mod frameworks;
mod mlflow;
mod mlflow_import;
mod mlflow_pipelines;
mod tensorboard;

pub(crate) use mlflow::mlflow_python;
pub(crate) use tensorboard::run_logging_script;
