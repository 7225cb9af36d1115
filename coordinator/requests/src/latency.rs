//! Latency and throughput metrics of this coordinator, for `/metrics`.
//!
//! Unlike the `EventCounters`, which are the same on all coordinators, these are specific to each.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use runyard_blobs::BlobTraffic;
use runyard_telemetry::{Histogram, PrometheusEncoder};
use tonic::Code;

/// Latency histograms and traffic counters since startup.
#[derive(Debug, Default)]
pub struct LatencyMetrics {
    inner: Mutex<LatencyMetricsInner>,
    /// Bytes of chunks and packs sent and received.
    pub traffic: Arc<BlobTraffic>,
}

#[derive(Debug, Clone)]
struct LatencyMetricsInner {
    wal_writes: Histogram,
    scheduler_passes: Histogram,
    /// Request latency by service.
    request_latencies: BTreeMap<&'static str, Histogram>,
    /// Request counts by service and gRPC status code.
    request_counts: BTreeMap<(&'static str, i32), u64>,
    log_bytes: u64,
    dropped_log_bytes: u64,
}

impl Default for LatencyMetricsInner {
    fn default() -> Self {
        Self {
            wal_writes: Histogram::for_short_durations(),
            scheduler_passes: Histogram::for_short_durations(),
            request_latencies: BTreeMap::new(),
            request_counts: BTreeMap::new(),
            log_bytes: 0,
            dropped_log_bytes: 0,
        }
    }
}

impl LatencyMetrics {
    fn inner(&self) -> MutexGuard<'_, LatencyMetricsInner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records the duration of a WAL write and fsync.
    pub fn record_wal_write(&self, duration: Duration) {
        self.inner().wal_writes.add(duration.as_secs_f64());
    }

    /// Records the duration of a scheduler pass.
    pub fn record_scheduler_pass(&self, duration: Duration) {
        self.inner().scheduler_passes.add(duration.as_secs_f64());
    }

    /// Records the time until the response to `call`, such as `Runs/Submit`, started.
    pub(crate) fn record_request(&self, call: &'static str, code: Code, duration: Duration) {
        let service = call.split('/').next().unwrap_or(call);
        let mut inner = self.inner();
        *inner.request_counts.entry((service, code as i32)).or_default() += 1;
        inner
            .request_latencies
            .entry(service)
            .or_insert_with(Histogram::for_short_durations)
            .add(duration.as_secs_f64());
    }

    /// Records a sealed log segment that spans `bytes`, of which `dropped` were not stored.
    pub fn record_log_segment(&self, bytes: u64, dropped: u64) {
        let mut inner = self.inner();
        inner.log_bytes += bytes.saturating_sub(dropped);
        inner.dropped_log_bytes += dropped.min(bytes);
    }

    /// Writes the metric families to `encoder`.
    pub fn write_families(&self, encoder: &mut PrometheusEncoder) {
        // Work on a copy, so that WAL writes do not wait for the lock during formatting.
        let inner = self.inner().clone();

        let help = "Time to write and fsync WAL entries.";
        encoder
            .histogram("runyard_raft_fsync_seconds", help)
            .add_histogram_samples(&[], &inner.wal_writes);

        let help = "Duration of scheduler passes that had work to consider.";
        encoder
            .histogram("runyard_schedule_duration_seconds", help)
            .add_histogram_samples(&[], &inner.scheduler_passes);

        let help = "Requests from users and agents, by gRPC status code.";
        let mut family = encoder.counter("runyard_grpc_requests_total", help);
        for ((service, code), count) in &inner.request_counts {
            let code = format!("{:?}", Code::from_i32(*code));
            family.sample(&[("service", service), ("code", &code)], *count as f64);
        }

        let help = "Time until the response started, for requests from users and agents.";
        let mut family = encoder.histogram("runyard_grpc_request_duration_seconds", help);
        for (service, histogram) in &inner.request_latencies {
            family.add_histogram_samples(&[("service", service)], histogram);
        }

        let help = "Bytes of code, inputs, outputs and logs received and sent through RPCs.";
        let BlobTraffic {
            received_bytes: received,
            sent_bytes: sent,
            presigned_bytes: presigned,
            direct_uploads_stored,
            direct_uploads_abandoned,
        } = &*self.traffic;
        let mut family = encoder.counter("runyard_artifact_bytes_total", help);
        for (direction, bytes) in [("received", received), ("sent", sent)] {
            family.sample(&[("direction", direction)], bytes.load(Ordering::Relaxed) as f64);
        }

        let help = "Bytes of chunks for which presigned download URLs were given out.";
        let presigned = presigned.load(Ordering::Relaxed) as f64;
        encoder.counter("runyard_presigned_bytes_total", help).sample(&[], presigned);

        let help = "Packs uploaded to the object store by presigned URL.";
        let mut family = encoder.counter("runyard_direct_uploads_total", help);
        for (result, packs) in
            [("stored", direct_uploads_stored), ("abandoned", direct_uploads_abandoned)]
        {
            family.sample(&[("result", result)], packs.load(Ordering::Relaxed) as f64);
        }

        let help = "Bytes of worker logs written to the store.";
        encoder.counter("runyard_log_bytes_total", help).sample(&[], inner.log_bytes as f64);

        let help =
            "Bytes of worker logs dropped: over the log quota, or lost with the node's disk.";
        encoder
            .counter("runyard_log_dropped_total", help)
            .sample(&[], inner.dropped_log_bytes as f64);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dropped_log_bytes_are_counted_separately() {
        let timings = LatencyMetrics::default();
        timings.record_log_segment(100, 0);
        timings.record_log_segment(50, 30);
        let mut all = PrometheusEncoder::default();
        timings.write_families(&mut all);
        let text = all.into_text();
        for line in ["runyard_log_bytes_total 120\n", "runyard_log_dropped_total 30\n"] {
            assert!(text.contains(line), "{line}{text}");
        }
    }
}
