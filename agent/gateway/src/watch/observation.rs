//! What the watch, which compares a revision with its predecessor, records about one request.
//!
//! *Fields* are the watched values in a JSON response. The *sticky header* identifies a user.
//!
//! A *baseline* holds the earlier measurements that a revision is compared with once it serves
//! alone. A *shadow* revision gets copies of requests, whose responses no client sees.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use http::StatusCode;

use super::fields::FieldReader;
use super::replica_history::Recurrence;
use super::request_profile::RequestProfile;
use crate::outcome::RequestEnding;
use crate::route::Replica;
use crate::traffic_split::TrafficShares;

/// How, where and when a request ended.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RequestEnd<'a> {
    pub(crate) ending: RequestEnding,
    pub(crate) replica: &'a Replica,
    /// The replica accepted the connection, and no other connection to it has just failed.
    pub(crate) is_replica_reachable: bool,
    pub(crate) at: Instant,
}

/// A request that has ended, with its times on the watch's clock.
#[derive(Debug)]
pub(super) struct EndedRequest {
    pub(super) profile: RequestProfile,
    pub(super) ending: RequestEnding,
    pub(super) recurrence: Recurrence,
    /// `None` if no response began.
    pub(super) status: Option<StatusCode>,
    pub(super) is_copy: bool,
    /// It is a copy whose client has left, so it is unknown how the original would have ended.
    pub(super) is_orphan: bool,
    pub(super) started_ms: f64,
    pub(super) ended_ms: f64,
}

impl EndedRequest {
    /// Returns whether the response only sends the client on, which says nothing about the model.
    pub(super) fn is_redirect(&self) -> bool {
        self.status.is_some_and(|status| status.is_redirection()) && !self.ending.is_error()
    }

    #[cfg(test)]
    pub(super) fn at(ms: f64, ending: RequestEnding, client: u64) -> Self {
        Self {
            profile: RequestProfile { client, ..RequestProfile::default() },
            ending,
            recurrence: Recurrence::NewEvent,
            status: None,
            is_copy: false,
            is_orphan: false,
            started_ms: ms,
            ended_ms: ms,
        }
    }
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
    pub(super) profile: RequestProfile,
    pub(super) started: Instant,
    pub(super) status: Option<StatusCode>,
    pub(super) mirror_link: Option<MirrorLink>,
    /// `None` unless the request's times or fields are sampled.
    pub(super) sample: Option<Box<ResponseSample>>,
}

#[derive(Debug)]
pub(super) struct ResponseSample {
    pub(super) timing_admission: SampleAdmission,
    pub(super) fields_admission: SampleAdmission,
    pub(super) first_byte: Option<Duration>,
    /// Moves to the body's reader, and from there to `fields` if the body is complete.
    pub(super) field_reader: Option<FieldReader>,
    pub(super) fields: Option<FieldReader>,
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
    /// Describes a request that was drawn with `shares`.
    pub(crate) fn new(revision: u32, shares: &Arc<TrafficShares>, user_hash: Option<u64>) -> Self {
        Self { revision, shares: Arc::clone(shares), user_hash, mirror: None }
    }

    /// Returns whether this is the copy of a mirrored request.
    pub(super) fn is_mirrored_copy(&self) -> bool {
        self.mirror.is_some_and(|mirror| mirror.shadow_revision == self.revision)
    }
}

impl Observation {
    pub(super) fn new(ticket: RoutingTicket, profile: RequestProfile, started: Instant) -> Self {
        Self { ticket, profile, started, status: None, mirror_link: None, sample: None }
    }

    /// Returns what is needed to count feedback on the response, which a copy never gets.
    pub(crate) fn ticket(&self) -> RoutingTicket {
        RoutingTicket { mirror: None, ..self.ticket.clone() }
    }

    /// Records the response's head. Only 2xx responses have their times and fields compared.
    pub(crate) fn record_head(&mut self, status: StatusCode) {
        self.status = Some(status);
        if !status.is_success() {
            self.sample = None;
        }
    }

    /// Records that a part of the response's body has arrived.
    pub(crate) fn record_data(&mut self) {
        if let Some(sample) = &mut self.sample {
            sample.first_byte.get_or_insert_with(|| self.started.elapsed());
        }
    }

    /// Separates a mirrored request from its other side. Returns whether they may be compared.
    pub(super) fn unlink(&mut self, ending: RequestEnding) -> bool {
        let has_client_left = ending.has_client_left() && !self.ticket.is_mirrored_copy();
        let (Some(mirror), Some(link)) = (&mut self.ticket.mirror, self.mirror_link.take()) else {
            return true;
        };

        let is_intact = !has_client_left && link.finish();
        mirror.is_compared &= is_intact;
        is_intact
    }
}
