//! Admission control and backpressure: how much work a coordinator accepts at once, and which
//! requests it sheds.
//!
//! Agents and peers are always admitted: their number is known, and their messages keep running work alive. Users get a share
//! of the file descriptors (enforced by the listener), a share of the memory, and a limited number of concurrent requests.
//! A rejected client is told when to retry, which is cheaper than letting it wait.

pub mod child_limits;
pub mod memory;
pub mod storage_quota;

use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use runyard_transport::retry::busy_status;
use runyard_transport::{ConnectInfo, FairLimiter, FairPermit};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;
use tonic::{Extensions, Status};

/// Returns the client's IP address, even if another coordinator forwarded the request.
pub fn client_ip(extensions: &Extensions) -> Option<IpAddr> {
    extensions.get::<ConnectInfo>().map(|info| info.peer_addr.ip())
}

/// Maximum number of requests processed concurrently. Committing many proposals costs little more
/// than committing one.
const CONCURRENT_REQUESTS_MAX: u64 = 512;
/// Memory budget per concurrent request, which lowers the limit on small machines. Eight times the
/// maximum message size.
const BYTES_PER_REQUEST: u64 = 32 << 20;
const CONCURRENT_REQUESTS_MIN: u64 = 16;
/// Number of admitted requests (waiting or being processed) allowed per processing permit.
const ADMITTED_PER_PERMIT: u64 = 4;
/// Memory budget per open log or event stream. The client sets the pace of these streams, and this
/// much may be buffered for a client that stops reading.
const BYTES_PER_STREAM: u64 = 8 << 20;
/// Streams allowed even when memory is scarce. This is safe because most readers keep up.
const STREAMS_MIN: u64 = 256;
const STREAMS_MAX: u64 = 8_192;
/// How long a request waits for a processing permit. Kept short, because clients often give up on
/// long waits.
const PERMIT_TIMEOUT: Duration = Duration::from_secs(1);
/// Memory use, as a percentage of the limit, above which the coordinator rejects new work.
const MEMORY_FULL_PERCENT: u64 = 85;
/// How often memory use is sampled.
const MEMORY_SAMPLE_INTERVAL: Duration = Duration::from_millis(100);

/// One coordinator's limits on concurrent requests, open streams and memory use.
#[derive(Debug)]
pub struct AdmissionControl {
    admitted: Arc<FairLimiter>,
    processing: Arc<Semaphore>,
    /// Open log and event streams, counted per user.
    streams: Arc<FairLimiter<String>>,
    /// This process's memory limit, in bytes.
    memory_max: u64,
    memory: Mutex<MemorySample>,
    /// Number of requests shed so far.
    shed_count: AtomicU64,
}

#[derive(Debug)]
struct MemorySample {
    sampled_at: Option<Instant>,
    used: u64,
}

impl AdmissionControl {
    /// Creates limits sized for `memory_max` bytes of memory.
    pub fn for_memory_limit(memory_max: u64) -> Self {
        let processing_max = (memory_max / BYTES_PER_REQUEST)
            .clamp(CONCURRENT_REQUESTS_MIN, CONCURRENT_REQUESTS_MAX)
            as usize;
        let admitted_max = processing_max * ADMITTED_PER_PERMIT as usize;
        let streams_max = (memory_max / BYTES_PER_STREAM).clamp(STREAMS_MIN, STREAMS_MAX) as usize;

        Self {
            // A single address must not take every slot.
            admitted: FairLimiter::new(admitted_max / 2, admitted_max),
            processing: Arc::new(Semaphore::new(processing_max)),
            streams: FairLimiter::new(streams_max / 2, streams_max),
            memory_max,
            memory: Mutex::new(MemorySample { sampled_at: None, used: 0 }),
            shed_count: AtomicU64::new(0),
        }
    }

    /// Admits a user request from `ip`.
    ///
    /// # Errors
    /// `ResourceExhausted`, with a retry delay.
    pub fn admit(&self, ip: IpAddr) -> Result<FairPermit, Status> {
        self.admitted.try_acquire_for_ip(ip).ok_or_else(|| self.shed())
    }

    /// Waits for a processing permit for a request that has been admitted and received. The request
    /// is processed while the permit is held.
    ///
    /// # Errors
    /// `ResourceExhausted`, with a retry delay.
    ///
    /// # Cancel safety
    /// A cancelled request loses its position in the queue.
    pub async fn acquire_processing_permit(&self) -> Result<OwnedSemaphorePermit, Status> {
        match timeout(PERMIT_TIMEOUT, Arc::clone(&self.processing).acquire_owned()).await {
            Ok(Ok(permit)) => Ok(permit),
            // The semaphore is never closed.
            Ok(Err(_)) | Err(_) => Err(self.shed()),
        }
    }

    /// Acquires a stream permit for `user`, to be held as long as any of the stream's data is in
    /// memory.
    ///
    /// # Errors
    /// `ResourceExhausted`, with a retry delay.
    pub fn acquire_stream_permit(&self, user: &str) -> Result<FairPermit<String>, Status> {
        self.streams.try_acquire_for_owner(user.to_owned()).ok_or_else(|| {
            self.record_shed("too many open log and event streams");
            busy_status(format!(
                "too many log and event streams are open on this coordinator to open another for {user}; \
                 close some (`logs -f`, `events -f`, `run`), or give the coordinator more memory"
            ))
        })
    }

    /// Checks that there is enough memory to accept new work.
    ///
    /// # Errors
    /// `ResourceExhausted`, with a retry delay.
    pub fn check_memory(&self) -> Result<(), Status> {
        let used = self.memory_used();
        if used <= self.memory_max / 100 * MEMORY_FULL_PERCENT {
            return Ok(());
        }

        self.record_shed("low on memory");
        Err(busy_status(format!(
            "the coordinator is using {} of {} MiB of memory and is temporarily rejecting new work; if this \
             persists, give it more memory",
            used >> 20,
            self.memory_max >> 20
        )))
    }

    fn memory_used(&self) -> u64 {
        let mut memory = self.memory.lock().unwrap_or_else(PoisonError::into_inner);
        if memory.sampled_at.is_none_or(|at| at.elapsed() >= MEMORY_SAMPLE_INTERVAL) {
            memory.sampled_at = Some(Instant::now());
            memory.used = memory::used().unwrap_or(0);
        }
        memory.used
    }

    fn shed(&self) -> Status {
        self.record_shed("too many concurrent requests");
        busy_status("the coordinator is overloaded; try again in a moment")
    }

    /// Counts a shed request. Logs only the 1st, 2nd, 4th, 8th and so on, so that a flood of
    /// requests does not flood the log.
    fn record_shed(&self, reason: &str) {
        let count = self.shed_count.fetch_add(1, Ordering::Relaxed) + 1;
        if count.is_power_of_two() {
            tracing::warn!(why = reason, count, "shedding requests");
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;
    use runyard_transport::retry::{RetryDecision, classify};

    use super::*;

    fn ip(last: u8) -> IpAddr {
        [10, 0, 0, last].into()
    }

    fn sent_away<T: std::fmt::Debug>(answer: Result<T, Status>) {
        let status = answer.expect_err("there is no place");
        assert_eq!(status.code(), tonic::Code::ResourceExhausted);
        assert!(matches!(classify(&status), RetryDecision::Retry { after: Some(_) }), "{status:?}");
    }

    #[test]
    fn f23_admitted_requests_are_limited_in_total_and_per_address() {
        let load = AdmissionControl::for_memory_limit(0);
        let all = CONCURRENT_REQUESTS_MIN * ADMITTED_PER_PERMIT;
        let mut here: Vec<_> = (0..all / 2).map(|_| load.admit(ip(1)).expect("a place")).collect();
        sent_away(load.admit(ip(1)));
        here.extend(std::iter::from_fn(|| load.admit(ip(2)).ok()));
        here.push(load.admit(ip(3)).expect("two leave a place for a third"));
        let others = (4..=u8::MAX).filter_map(|last| load.admit(ip(last)).ok());
        here.extend(others);
        assert_eq!(here.len() as u64, all);
        sent_away(load.admit(ip(3)));
        drop(here);
        load.admit(ip(1)).expect("they are free again");
    }

    #[test]
    fn a38_streams_are_limited_per_user_and_permits_are_released() {
        let load = AdmissionControl::for_memory_limit(0);
        let open = |user: &'static str| {
            std::iter::from_fn(|| load.acquire_stream_permit(user).ok()).take(10_000)
        };
        let eves: Vec<_> = open("eve").collect();
        assert_eq!(eves.len() as u64, STREAMS_MIN / 2);
        sent_away(load.acquire_stream_permit("eve"));
        let others: Vec<_> = open("ada").chain(open("bob")).collect();
        assert!((eves.len() + others.len()) as u64 <= STREAMS_MIN);
        load.acquire_stream_permit("cy").expect("who has none gets one");
        drop(eves);
        load.acquire_stream_permit("eve").expect("they are free again");
    }

    #[tokio::test]
    async fn f23_permit_wait_times_out_and_ends_when_caller_disconnects() {
        let load = AdmissionControl::for_memory_limit(0);
        let working =
            join_all((0..CONCURRENT_REQUESTS_MIN).map(|_| load.acquire_processing_permit())).await;
        assert!(working.iter().all(Result::is_ok));
        let (mut left, mut next) = (
            Box::pin(load.acquire_processing_permit()),
            Box::pin(load.acquire_processing_permit()),
        );
        assert!(futures::poll!(&mut left).is_pending() && futures::poll!(&mut next).is_pending());
        drop((left, working));
        let held = next.await.expect("its turn has come");
        let _others =
            join_all((1..CONCURRENT_REQUESTS_MIN).map(|_| load.acquire_processing_permit())).await;
        let begun = Instant::now();
        sent_away(load.acquire_processing_permit().await);
        assert!(begun.elapsed() >= PERMIT_TIMEOUT, "its turn might have come");
        drop(held);
    }

    #[test]
    fn f45_new_work_is_shed_when_memory_is_low() {
        AdmissionControl::for_memory_limit(u64::MAX).check_memory().expect("there is plenty");
        let poor = AdmissionControl::for_memory_limit(1 << 20);
        sent_away(poor.check_memory());
    }
}
