//! Adapts to replicas that serve an MLflow model: aligns the server's timeout with the gateway's,
//! and reports an environment that does not match the model.
//!
//! The mismatch is taken from MLflow's own warning in the replica's output, because only the
//! replica knows which packages it imports, for example in a container.

use std::sync::Arc;
use std::time::{Duration, Instant};

use runyard_proto::agent::WorkerSpec;
use runyard_runtime::spool::{RecordBody, SpoolReader};
use runyard_text::shorten;
use runyard_transport::task::blocking;

use super::{WorkerContext, WorkerHandle};
use crate::worker_layout;

/// The default of `gateway.timeout`, in seconds. MLflow's own is 60.
const GATEWAY_TIMEOUT_DEFAULT: &str = "300";

/// Short, so that the warning arrives before the replica is ready and its run ends.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The model is loaded at the start, so the search ends after this much time or output.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(20 * 60);
const OUTPUT_BYTES_MAX: usize = 256 << 10;
/// Maximum length of each part of the warning that is copied from the output.
const LIST_CHARS_MAX: usize = 300;

const PACKAGES_HEADING: &str = "mismatches between the model's dependencies and the current Python";
const PYTHON_PREFIX: &str = "The version of Python that the model was saved in, `Python ";
/// What uvicorn prints once the model is loaded.
const STARTUP_COMPLETE: &str = "Application startup complete";

/// Returns the variable that keeps MLflow's server from ending a request before the gateway does.
/// The server's `--timeout` overrides it.
pub(super) fn default_timeout(spec: &WorkerSpec) -> Option<(&'static str, &'static str)> {
    let is_server = spec.serve.is_some() && spec.command.starts_with("mlflow models serve ");
    is_server.then_some(("MLFLOW_SCORING_SERVER_REQUEST_TIMEOUT", GATEWAY_TIMEOUT_DEFAULT))
}

/// Sets `warning` in a replica's report if MLflow finds that its environment is not the model's.
pub(crate) async fn watch_model_mismatch(ctx: &WorkerContext, worker: &Arc<WorkerHandle>) {
    let (paths, handle) = (ctx.paths.clone(), worker.clone());
    let open = blocking(move || {
        let model = handle.folder(&paths).join(worker_layout::MODEL_DIR);
        let shim = handle.open_shim_dir(&paths).ok()??;
        model.join("MLmodel").exists().then(|| SpoolReader::open(shim.path().join("spool")))
    });
    let Ok(Some(mut reader)) = open.await else { return };

    let deadline = Instant::now() + SEARCH_TIMEOUT;
    let mut output = Vec::new();
    while output.len() < OUTPUT_BYTES_MAX
        && Instant::now() < deadline
        && tokio::time::timeout(POLL_INTERVAL, worker.wait_until_finished()).await.is_err()
    {
        let read = blocking(move || (reader.poll_new(OUTPUT_BYTES_MAX), reader));
        let Ok((Ok(records), advanced)) = read.await else { return };
        reader = advanced;
        if records.is_empty() {
            continue;
        }

        for record in records {
            if let RecordBody::Data(data) = record.body {
                output.extend_from_slice(&data);
            }
        }
        let text = String::from_utf8_lossy(&output);
        if let Some(warning) = describe_mismatch(&text) {
            ctx.outbox.update_now(&worker.key, |report| report.warning = warning);
        }
        if text.contains(STARTUP_COMPLETE) {
            return;
        }
    }
}

/// Returns a warning if `output` has MLflow's report of other packages or another Python version.
fn describe_mismatch(output: &str) -> Option<String> {
    let (complete_lines, _) = output.rsplit_once('\n')?;
    let listed = complete_lines.lines().skip_while(|line| !line.contains(PACKAGES_HEADING)).skip(1);
    let packages: Vec<_> = listed.map_while(|line| line.strip_prefix(" - ")).collect();
    let python =
        complete_lines.split_once(PYTHON_PREFIX).and_then(|(_, rest)| rest.split_once('`'));

    let mut problems = Vec::new();
    if !packages.is_empty() {
        problems.push(format!(
            "it needs other packages: {}; install its own with `python: \
             $RUNYARD_MODEL/requirements.txt`, or use an image that has them",
            shorten(&packages.join(", "), LIST_CHARS_MAX)
        ));
    }
    if let Some((version, _)) = python {
        problems.push(format!(
            "it was saved with Python {}; select that with `version` under `python:`",
            shorten(version, LIST_CHARS_MAX)
        ));
    }
    (!problems.is_empty())
        .then(|| format!("the model may give wrong answers, because {}", problems.join("; and ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mismatches_that_mlflow_prints_become_a_warning_with_a_remedy() {
        let output = "WARNING mlflow.utils.requirements_utils: Detected one or more mismatches \
            between the model's dependencies and the current Python environment:\n \
            - scikit-learn (current: 1.10, required: scikit-learn==1.0.2)\n \
            - six (current: uninstalled, required: six)\nTo fix the mismatches\n - other\n\
            WARNING mlflow.pyfunc: The version of Python that the model was saved in, \
            `Python 3.9.1`, differs\n";
        let warning = describe_mismatch(output).expect("a warning");
        for part in ["==1.0.2), six (", "required: six); install", "Python 3.9.1; select"] {
            assert!(warning.contains(part), "{warning}");
        }

        let (before_packages, _) = output.split_once("(current").expect("a package");
        assert_eq!(describe_mismatch(before_packages), None);
        assert_eq!(describe_mismatch("loading\n - a list\n"), None);
    }
}
