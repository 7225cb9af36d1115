//! Follows one sampled request through all its tries. This runs on the request's path, so it only
//! copies bytes, except that a stream is assembled: its events are many times the size of its text.

use std::sync::Arc;
use std::time::Instant;

use http::{HeaderMap, HeaderValue, StatusCode, header};
use runyard_capture::record::{
    BODY_BYTES_MAX, Outcome, RequestRecord, SkipReason, UPLOAD_BYTES_MAX,
};
use runyard_support::wall_ms;
use runyard_types::{CaptureSettings, TimestampMs};

use super::queue::CaptureTarget;
use super::raw_request::{RawBody, RawRequest, RawUpload};
use super::streamed_answer::StreamedAnswer;
use crate::headers;
use crate::health::RequestClass;
use crate::outcome::RequestEnding;
use crate::request_body::ReplayableBody;
use crate::rng::AtomicRng;
use crate::route::RouteRevision;

/// A request that is being captured. Dropping it queues the record, as abandoned unless it has got
/// another ending.
#[derive(Debug)]
pub(crate) struct Recording {
    target: Arc<CaptureTarget>,
    /// `None` for a gRPC call or a WebSocket.
    body: Option<ReplayableBody>,
    raw: RawRequest,
    stream: Option<StreamedAnswer>,
    started: Instant,
    /// The request is a health check, or has been redirected and will come again.
    is_ignored: bool,
}

impl Recording {
    /// Starts to record a request if it falls into the sample.
    pub(crate) fn sample(
        target: &Arc<CaptureTarget>,
        rng: &AtomicRng,
        request: &http::request::Parts,
        request_id: &HeaderValue,
        body: Option<&ReplayableBody>,
    ) -> Option<Box<Self>> {
        if rng.below(CaptureSettings::SAMPLE_ALL) >= target.settings.sample_ppm {
            return None;
        }

        let record = RequestRecord {
            request_id: request_id.to_str().unwrap_or_default().to_owned(),
            time: TimestampMs(wall_ms()),
            method: request.method.as_str().to_owned(),
            path: request.uri.path().to_owned(),
            outcome: Outcome::Abandoned,
            ..RequestRecord::default()
        };
        let upload = body.and_then(|body| sample_upload(target, rng, &request.headers, body));
        Some(Box::new(Self {
            target: Arc::clone(target),
            body: body.cloned(),
            raw: RawRequest { record, body: empty_body(&request.headers), answer: None, upload },
            stream: None,
            started: Instant::now(),
            is_ignored: false,
        }))
    }

    /// Records the start of a try.
    pub(crate) fn record_try(&mut self, revision: &RouteRevision, class: RequestClass) {
        self.raw.record.revision = revision.number;
        self.raw.record.model.clone_from(&revision.model);
        self.is_ignored = class == RequestClass::Trivial;
    }

    /// Records the head of the response that the client gets.
    pub(crate) fn record_head(&mut self, status: StatusCode, headers: &HeaderMap) {
        self.raw.record.status = status.as_u16();
        self.raw.answer = (status.is_success() && self.body.is_some()).then(|| empty_body(headers));
        if self.raw.answer.is_some() {
            self.stream = StreamedAnswer::new(headers, self.target.stream_bytes());
        }
        self.is_ignored |= status.is_redirection();
    }

    pub(crate) fn record_data(&mut self, data: &[u8]) {
        if let Some(stream) = &mut self.stream {
            stream.read(data);
        } else if let Some(answer) = &mut self.raw.answer {
            answer.append(data);
        }
    }

    pub(crate) fn record_ending(&mut self, ending: RequestEnding) {
        self.raw.record.outcome = match ending {
            RequestEnding::Success => Outcome::Success,
            RequestEnding::ClientError => Outcome::ClientError,
            _ if ending.has_client_left() => Outcome::Abandoned,
            _ => Outcome::ServerError,
        };
    }

    /// Records that the gateway itself has answered: with an error, or a poll of a sleeping model.
    pub(crate) fn record_refusal(&mut self, status: StatusCode) {
        self.is_ignored |= status.is_success();
        self.raw.record.status = status.as_u16();
        self.raw.record.outcome =
            if status.is_client_error() { Outcome::ClientError } else { Outcome::ServerError };
    }

    fn copy_request_body(&self) -> Result<Vec<u8>, SkipReason> {
        let body = self.body.as_ref().ok_or(SkipReason::NotJson)?;
        match body.copy_if_complete(BODY_BYTES_MAX) {
            Some(bytes) if bytes.is_empty() => Err(SkipReason::NoBody),
            Some(bytes) => Ok(bytes),
            None if body.read_bytes() > BODY_BYTES_MAX => Err(SkipReason::Oversized),
            None => Err(SkipReason::Incomplete),
        }
    }
}

/// Starts to buffer a body if it falls into the sample of `files`.
fn sample_upload(
    target: &CaptureTarget,
    rng: &AtomicRng,
    request: &HeaderMap,
    body: &ReplayableBody,
) -> Option<RawUpload> {
    let settings = target.settings.files?;
    let content_type = headers::text(request, header::CONTENT_TYPE).unwrap_or_default();
    if content_type.starts_with("application/json")
        || headers::contains(request, &header::CONTENT_ENCODING)
    {
        return None;
    }

    let bytes_max = UPLOAD_BYTES_MAX as u64;
    let length = Some(body.unread_length().unwrap_or(bytes_max)).filter(|it| *it <= bytes_max);
    let is_wanted = rng.below(CaptureSettings::SAMPLE_ALL) < settings.sample_ppm;
    let memory =
        length.filter(|_| is_wanted).and_then(|length| target.reserve_upload(length as u32));
    if memory.is_some() {
        body.buffer_up_to(UPLOAD_BYTES_MAX);
    }
    Some(RawUpload { content_type: content_type.to_owned(), is_wanted, bytes: None, memory })
}

fn empty_body(headers: &HeaderMap) -> RawBody {
    let coding = headers.get(header::CONTENT_ENCODING).map(|coding| coding.as_bytes().to_vec());
    RawBody { coding: coding.unwrap_or_default(), ..RawBody::default() }
}

impl Drop for Recording {
    fn drop(&mut self) {
        if self.is_ignored {
            return;
        }

        let mut raw = std::mem::take(&mut self.raw);
        match self.copy_request_body() {
            Ok(bytes) => raw.body.bytes = bytes,
            Err(SkipReason::Oversized) => raw.body.is_oversized = true,
            Err(reason) => return self.target.count(reason),
        }
        if let Some((upload, body)) = raw.upload.as_mut().zip(self.body.as_ref()) {
            // Files that the server has refused would displace useful ones.
            upload.is_wanted &= raw.record.outcome == Outcome::Success;
            if upload.is_wanted && upload.memory.is_some() {
                upload.bytes = body.copy_if_complete(UPLOAD_BYTES_MAX).map(Into::into);
            }
        }
        raw.record.latency_ms = self.started.elapsed().as_micros() as f64 / 1_000.0;
        raw.answer.take_if(|_| raw.record.outcome != Outcome::Success);
        if let Some((answer, stream)) = raw.answer.as_mut().zip(self.stream.take()) {
            *answer = stream.finish();
        }
        self.target.push_request(raw);
    }
}
