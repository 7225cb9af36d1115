//! A request and its answer as they passed the gateway, and how the writer makes a record of them.

use std::collections::BTreeSet;

use bytes::Bytes;
use runyard_capture::record::{BODY_BYTES_MAX, CleanJson, DropFields, RequestRecord, SkipReason};
use tokio::sync::OwnedSemaphorePermit;

use crate::decoder::Decoder;

#[derive(Debug, Default)]
pub(super) struct RawRequest {
    /// The record without its bodies.
    pub(super) record: RequestRecord,
    pub(super) body: RawBody,
    /// `None` unless the request has succeeded, because an error can quote a dropped field's value.
    pub(super) answer: Option<RawBody>,
    /// Set if the capture has `files`, and the request is not declared as JSON.
    pub(super) upload: Option<RawUpload>,
}

#[derive(Debug)]
pub(super) struct RawUpload {
    pub(super) content_type: String,
    /// Whether it is in the sample, and has succeeded.
    pub(super) is_wanted: bool,
    /// `None` unless the body is complete and can be kept.
    pub(super) bytes: Option<Bytes>,
    /// `None` if the body is too large, or there was no memory for it.
    pub(super) memory: Option<OwnedSemaphorePermit>,
}

#[derive(Debug, Default)]
pub(super) struct RawBody {
    pub(super) bytes: Vec<u8>,
    /// The `Content-Encoding`.
    pub(super) coding: Vec<u8>,
    pub(super) is_oversized: bool,
}

impl RawRequest {
    /// Returns about how much memory the request takes, without a kept upload, which has its own limit.
    pub(super) fn memory_bytes(&self) -> usize {
        let RequestRecord { request_id, method, path, .. } = &self.record;
        let has_upload = self.upload.as_ref().is_some_and(|upload| upload.bytes.is_some());
        let bodies =
            [(!has_upload).then_some(&self.body), self.answer.as_ref()].into_iter().flatten();
        let bodies: usize = bodies.map(|body| body.bytes.capacity() + body.coding.len()).sum();
        size_of::<Self>() + request_id.len() + method.len() + path.len() + bodies
    }

    /// Returns the record, and why it lacks its request or its answer. Adds the dropped names that
    /// occur to `matched`.
    pub(super) fn into_record(
        self,
        drop: &DropFields,
        matched: &mut BTreeSet<String>,
    ) -> (RequestRecord, Vec<SkipReason>) {
        let Self { mut record, body, answer, upload } = self;
        let mut omissions = Vec::new();
        match body.clean(drop, matched) {
            Ok(it) => {
                (record.request, record.has_dropped_fields) = (it.text, it.has_dropped_fields)
            }
            Err(reason) => {
                let omission = if reason == SkipReason::Oversized {
                    SkipReason::RequestOversized
                } else {
                    SkipReason::RequestNotJson
                };
                match &upload {
                    Some(RawUpload { is_wanted: false, .. }) => {}
                    Some(RawUpload { bytes: None, .. }) => omissions.push(SkipReason::FileNotKept),
                    Some(RawUpload { bytes: Some(bytes), content_type, .. })
                        if record.set_upload(content_type, bytes, drop, matched) => {}
                    _ => omissions.push(omission),
                }
            }
        }
        match answer.map(|answer| answer.clean(drop, matched)) {
            Some(Ok(answer)) => record.answer = Some(answer.text),
            Some(Err(SkipReason::Oversized)) => omissions.push(SkipReason::AnswerOversized),
            Some(Err(_)) => omissions.push(SkipReason::AnswerNotJson),
            None => {}
        }
        (record, omissions)
    }
}

impl RawBody {
    pub(super) fn append(&mut self, data: &[u8]) {
        if self.is_oversized || self.bytes.len() + data.len() > BODY_BYTES_MAX {
            (self.is_oversized, self.bytes) = (true, Vec::new());
        } else {
            self.bytes.extend_from_slice(data);
        }
    }

    fn clean(
        self,
        drop: &DropFields,
        matched: &mut BTreeSet<String>,
    ) -> Result<CleanJson, SkipReason> {
        if self.is_oversized {
            return Err(SkipReason::Oversized);
        }

        let bytes = match Decoder::for_coding(&self.coding).or(Err(SkipReason::NotJson))? {
            Some(mut decoder) => decoder.decode(&self.bytes).or(Err(SkipReason::NotJson))?,
            None => self.bytes,
        };
        if bytes.len() > BODY_BYTES_MAX {
            return Err(SkipReason::Oversized);
        }

        let text = String::from_utf8(bytes).ok();
        text.and_then(|text| drop.clean(text, matched)).ok_or(SkipReason::NotJson)
    }
}
