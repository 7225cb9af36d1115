//! What the watch, which compares a revision with its predecessor, records about one request.
//!
//! *Fields* are the watched values in a JSON response. The *sticky header* identifies a user.
//!
//! A *baseline* holds the earlier measurements that a revision is compared with once it serves
//! alone. A *shadow* revision gets copies of requests, whose responses no client sees.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use http::{HeaderMap, StatusCode};

use super::fields::FieldReader;
use crate::traffic_split::TrafficShares;

/// How a request ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RequestEnding {
    Complete,
    Failed,
    /// The client left. Its wait still counts, or a revision too slow for any client would pass.
    Abandoned,
}

/// How a request was routed.
#[derive(Debug, Clone)]
pub(crate) struct RoutingTicket {
    pub(super) revision: u32,
    pub(super) shares: Arc<TrafficShares>,
    /// The hash of the sticky header.
    pub(super) user_hash: Option<u64>,
    pub(super) mirror: Option<MirrorDraw>,
}

/// A coin decides whether the original or the copy of a mirrored request is compared. A shadow step
/// is then the same experiment as a canary with half of the traffic.
#[derive(Debug, Clone, Copy)]
pub(super) struct MirrorDraw {
    pub(super) shadow_revision: u32,
    pub(super) is_compared: bool,
}

/// Joins a request and its copy. If either is dropped unfinished, because the client left or the
/// copy was never sent, the other is not compared: only one revision would see such requests.
#[derive(Debug)]
pub(super) struct MirrorLink {
    is_broken: Arc<AtomicBool>,
    is_finished: bool,
}

/// The uses for which the sampler admitted an observation.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct SampleAdmission {
    /// Comparing two revisions that both get traffic.
    pub(super) for_split_test: bool,
    /// Building a baseline, or comparing a revision that serves alone with its baseline.
    pub(super) for_baseline: bool,
}

/// A request in flight.
#[derive(Debug)]
pub(crate) struct Observation {
    pub(super) ticket: RoutingTicket,
    pub(super) mirror_link: Option<MirrorLink>,
    /// `None` unless the request's times or fields are sampled.
    pub(super) sample: Option<Box<ResponseSample>>,
}

#[derive(Debug)]
pub(super) struct ResponseSample {
    pub(super) timing_admission: SampleAdmission,
    pub(super) fields_admission: SampleAdmission,
    pub(super) started: Instant,
    pub(super) first_byte: Option<Duration>,
    pub(super) field_reader: Option<FieldReader>,
}

impl MirrorLink {
    pub(super) fn pair() -> [Self; 2] {
        let shared = Arc::new(AtomicBool::new(false));
        [Arc::clone(&shared), shared].map(|is_broken| Self { is_broken, is_finished: false })
    }

    /// Returns whether this side may be compared.
    pub(super) fn finish(mut self) -> bool {
        self.is_finished = true;
        !self.is_broken.load(Ordering::Relaxed)
    }
}

impl Drop for MirrorLink {
    fn drop(&mut self) {
        self.is_broken.fetch_or(!self.is_finished, Ordering::Relaxed);
    }
}

impl SampleAdmission {
    pub(super) fn is_used(self) -> bool {
        self.for_split_test || self.for_baseline
    }
}

impl RoutingTicket {
    /// Returns whether this is the copy of a mirrored request.
    pub(super) fn is_mirrored_copy(&self) -> bool {
        self.mirror.is_some_and(|mirror| mirror.shadow_revision == self.revision)
    }
}

impl Observation {
    /// Returns what is needed to count feedback on the response, which a copy never gets.
    pub(crate) fn ticket(&self) -> RoutingTicket {
        RoutingTicket { mirror: None, ..self.ticket.clone() }
    }

    /// Excludes the time so far from the request's times.
    pub(crate) fn restart_clock(&mut self) {
        if let Some(sample) = &mut self.sample {
            sample.started = Instant::now();
        }
    }

    /// Records the response's head. Only successful responses have their times and fields compared.
    pub(crate) fn record_head(&mut self, status: StatusCode, headers: &HeaderMap) {
        let is_grpc_refusal = || headers.get("grpc-status").is_some_and(|code| code != "0");
        if self.sample.is_some() && (!status.is_success() || is_grpc_refusal()) {
            self.sample = None;
        } else if let Some(reader) =
            self.sample.as_mut().and_then(|sample| sample.field_reader.as_mut())
        {
            reader.record_head(headers);
        }
    }

    /// Records a part of the response's body.
    pub(crate) fn record_data(&mut self, data: &[u8]) {
        let Some(sample) = self.sample.as_deref_mut() else { return };
        if data.is_empty() {
            return;
        }

        sample.first_byte.get_or_insert_with(|| sample.started.elapsed());
        if let Some(reader) = &mut sample.field_reader {
            reader.record_data(data);
        }
    }
}
