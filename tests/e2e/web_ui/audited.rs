//! Checks that an action needs its role and is audited.

use runyard_harness::{Cluster, wait_for};
use serde_json::{Value, json};

use super::{RUN_TIMEOUT, WebUi};

impl WebUi {
    /// Asserts that the buttons with this text are disabled, and that the coordinator refuses their request too.
    #[track_caller]
    pub(super) fn assert_needs_operator(&mut self, label: &str, method: &str, request: &Value) {
        self.wait_until(&format!(
            "[...document.querySelectorAll('main button:disabled')].some((button) => \
             button.textContent === {} && button.title.includes('operator'))",
            json!(label)
        ));
        let headers = json!({ "content-type": "application/json" });
        let init = json!({ "method": "POST", "headers": headers, "body": request.to_string() });
        let status = format!("fetch('api/v1/rpc/{method}', {init}).then((it) => it.status)");
        assert_eq!(self.value(&status), 403, "{method}");
    }
}

/// Waits until the audit log's entries for `method` are these, each as `USER RESULT SUBJECT`.
#[track_caller]
pub(super) fn assert_audited(cluster: &Cluster, method: &str, expected: &[&str]) {
    wait_for("the audit entries", RUN_TIMEOUT, || {
        let audit = cluster.cli(cluster.root(), &["audit", "--call", method, "-o", "json"]);
        let audit = audit.exits(0).json();
        let line = |entry: &Value| {
            ["user", "result", "subject"]
                .map(|key| entry[key].as_str().unwrap_or_default())
                .join(" ")
        };
        let entries: Vec<String> =
            audit["items"].as_array().into_iter().flatten().map(line).collect();
        if entries == expected { Ok(()) } else { Err(audit.to_string()) }
    });
}
