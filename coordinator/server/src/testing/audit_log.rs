//! Reads a test coordinator's audit log.

use std::time::Duration;

use runyard_requests::audit::{self, AuditQuery, AuditRecord};
use runyard_testkit::wait_for_async;

use super::TestServer;

impl TestServer {
    /// Returns all audit records so far.
    pub(crate) async fn audit_records(&self) -> Vec<AuditRecord> {
        // Records are written in order, so once this marker appears all earlier ones have too.
        let (log, marker) = (&self.ctx.audit, ulid::Ulid::generate().to_string());
        let (call, result) = ("mark".to_owned(), "ok".to_owned());
        log.record(AuditRecord { call, result, subject: marker.clone(), ..AuditRecord::default() });

        wait_for_async("the marker", Duration::from_secs(60), async || {
            let mut found = Vec::new();
            let read = audit::read(log.dir(), &AuditQuery::default(), |record| {
                found.push(record);
                true
            });
            read.expect("it reads");
            if found.iter().any(|record| record.subject == marker) {
                found.retain(|record| record.call != "mark");
                return Ok(found);
            }
            Err(format!("{found:?}"))
        })
        .await
    }
}
