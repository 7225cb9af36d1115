//! Reports the bytes, the rate and the time left while a worker fetches its files.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use runyard_proto::agent::Phase;
use runyard_proto::v1::DownloadProgress;
use runyard_types::{ByteSize, DurationMs};

use super::{WorkerContext, WorkerHandle};

/// Interval between reports. A shorter download has none.
const REPORT_INTERVAL: Duration = Duration::from_secs(2);
/// The rate is the mean of this many of the last intervals.
const RATE_INTERVALS: usize = 10;

/// Runs `fetch`, and meanwhile keeps its progress in the worker's report.
pub(super) async fn report_during<T>(
    ctx: &WorkerContext,
    job: &WorkerHandle,
    fetch: impl Future<Output = T>,
) -> T {
    let mut fetch = std::pin::pin!(fetch);
    let mut meter = RateMeter::default();
    let mut has_reported = false;
    let result = loop {
        if let Ok(result) = tokio::time::timeout(REPORT_INTERVAL, &mut fetch).await {
            break result;
        }

        let counts = job.fetch_counter.read();
        let progress = meter.sample(Instant::now(), counts.done_bytes, counts.total_bytes);
        has_reported = true;
        ctx.outbox.update_later(&job.key, |report| {
            report.phase = Phase::Preparing as i32;
            report.detail = describe(progress.as_ref());
            report.download = progress;
        });
    };

    if has_reported {
        ctx.outbox.update_later(&job.key, |report| {
            report.detail.clear();
            report.download = None;
        });
    }
    result
}

/// The bytes that were done at recent times, oldest first.
#[derive(Default)]
struct RateMeter(VecDeque<(Instant, u64)>);

impl RateMeter {
    /// Returns `None` while the files are still being listed.
    fn sample(
        &mut self,
        now: Instant,
        done_bytes: u64,
        total_bytes: u64,
    ) -> Option<DownloadProgress> {
        if total_bytes == 0 {
            return None;
        }
        if self.0.len() > RATE_INTERVALS {
            self.0.pop_front();
        }
        self.0.push_back((now, done_bytes));

        let (start, start_bytes) = *self.0.front()?;
        let elapsed_ms = now.duration_since(start).as_millis() as u64;
        let left_bytes = total_bytes.saturating_sub(done_bytes);
        let bytes_per_second = (done_bytes.saturating_sub(start_bytes).saturating_mul(1_000))
            .checked_div(elapsed_ms)
            .filter(|_| left_bytes > 0);
        let remaining_ms = (bytes_per_second.filter(|rate| *rate > 0))
            .map(|rate| left_bytes.div_ceil(rate).saturating_mul(1_000));
        Some(DownloadProgress { done_bytes, total_bytes, bytes_per_second, remaining_ms })
    }
}

fn describe(progress: Option<&DownloadProgress>) -> String {
    let mut text = "fetching files".to_owned();
    if let Some(progress) = progress {
        text +=
            &format!(": {} of {}", ByteSize(progress.done_bytes), ByteSize(progress.total_bytes));
        text.extend(progress.bytes_per_second.map(|rate| format!(", {}/s", ByteSize(rate))));
        text.extend(progress.remaining_ms.map(|ms| format!(", {} left", DurationMs(ms))));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_leaves_out_cached_bytes_and_falls_to_zero_when_the_download_stops() {
        let (mut meter, mut now) = (RateMeter::default(), Instant::now());
        let mut next = |done_mb: u64, total_mb: u64| {
            now += REPORT_INTERVAL;
            describe(meter.sample(now, done_mb * 1_000_000, total_mb * 1_000_000).as_ref())
        };

        assert_eq!(next(0, 0), "fetching files");
        assert_eq!(next(26, 80), "fetching files: 26 MB of 80 MB");
        assert_eq!(next(30, 80), "fetching files: 30 MB of 80 MB, 2 MB/s, 25s left");
        for _ in 1..RATE_INTERVALS {
            assert!(next(30, 80).ends_with("left"));
        }
        assert_eq!(next(30, 80), "fetching files: 30 MB of 80 MB, 0 B/s");
        assert_eq!(next(80, 80), "fetching files: 80 MB of 80 MB");
    }
}
