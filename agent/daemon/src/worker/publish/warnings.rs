//! Joins the warnings of a worker's result.

use runyard_proto::agent::WorkerReport;

pub(super) fn add_warning(report: &mut WorkerReport, message: String) {
    report.warning = match report.warning.as_str() {
        "" => message,
        other => format!("{other}; {message}"),
    };
}
