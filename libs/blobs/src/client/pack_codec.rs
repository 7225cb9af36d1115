//! Encodes pack upload messages directly from the slices that were read, so that data is copied
//! only once, into the send buffer.

use bytes::{BufMut, Bytes};
use prost::Message as _;
use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint};
use runyard_proto::v1::{UploadPackRequest, UploadPackResponse};
use tonic::Status;
use tonic::codec::{Codec, EncodeBuf, Encoder};
use tonic_prost::ProstCodec;

use crate::service::MESSAGE_DATA_BYTES_MAX;

/// The protobuf field number of `UploadPackRequest.data`.
const DATA_FIELD: u32 = 5;

/// An `UploadPackRequest` whose data is spread over several buffers.
#[derive(Debug)]
pub(super) struct PackMessage {
    /// All fields except `data`.
    pub(super) head: UploadPackRequest,
    pub(super) data: Vec<Bytes>,
}

impl PackMessage {
    /// Returns the length of the data in bytes.
    pub(super) fn len(&self) -> usize {
        self.data.iter().map(Bytes::len).sum()
    }

    fn encoded_len(&self) -> usize {
        let len = self.len();
        self.head.encoded_len() + 1 + encoded_len_varint(len as u64) + len
    }

    fn write(self, out: &mut impl BufMut) -> Result<(), prost::EncodeError> {
        let len = self.len();
        self.head.encode(out)?;
        if len > 0 {
            encode_key(DATA_FIELD, WireType::LengthDelimited, out);
            encode_varint(len as u64, out);
            for part in self.data {
                out.put_slice(&part);
            }
        }
        Ok(())
    }
}

/// Splits a pack's parts into message payloads.
#[derive(Debug)]
pub(super) struct PackSlicer {
    parts: std::vec::IntoIter<Bytes>,
    /// The unsent remainder of the current part.
    rest: Bytes,
}

impl PackSlicer {
    /// Creates a slicer that starts at byte `offset` of the pack.
    pub(super) fn from_offset(parts: Vec<Bytes>, mut offset: u64) -> Self {
        let mut parts = parts.into_iter();
        let mut rest = Bytes::new();
        for mut part in parts.by_ref() {
            let skip = usize::try_from(offset).unwrap_or(usize::MAX).min(part.len());
            offset -= skip as u64;
            if skip < part.len() {
                rest = part.split_off(skip);
                break;
            }
        }
        Self { parts, rest }
    }

    /// Returns the next payload of up to [`MESSAGE_DATA_BYTES_MAX`], or an empty one at the end.
    pub(super) fn next_data(&mut self) -> Vec<Bytes> {
        let mut data = Vec::new();
        let mut free_bytes = MESSAGE_DATA_BYTES_MAX;
        while free_bytes > 0 {
            if self.rest.is_empty() {
                match self.parts.next() {
                    Some(part) => self.rest = part,
                    None => break,
                }
            }

            let piece = self.rest.split_to(free_bytes.min(self.rest.len()));
            free_bytes -= piece.len();
            if !piece.is_empty() {
                data.push(piece);
            }
        }
        data
    }
}

/// Encodes [`PackMessage`] as an `UploadPackRequest`.
#[derive(Debug, Default)]
pub(super) struct PackCodec;

impl Codec for PackCodec {
    type Encode = PackMessage;
    type Decode = UploadPackResponse;
    type Encoder = Self;
    type Decoder = <ProstCodec<UploadPackRequest, UploadPackResponse> as Codec>::Decoder;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self::Decoder {
        ProstCodec::<UploadPackRequest, UploadPackResponse>::default().decoder()
    }
}

impl Encoder for PackCodec {
    type Item = PackMessage;
    type Error = Status;

    fn encode(&mut self, message: PackMessage, out: &mut EncodeBuf<'_>) -> Result<(), Status> {
        out.reserve(message.encoded_len());
        message.write(out).map_err(|error| Status::internal(error.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::noise;

    #[test]
    fn pack_slicer_yields_all_bytes_from_any_offset() {
        let sizes = [0, 1, MESSAGE_DATA_BYTES_MAX, 3, MESSAGE_DATA_BYTES_MAX * 2 + 5, 0, 9];
        let parts: Vec<Bytes> = sizes.iter().map(|&n| noise(n as u64, n).into()).collect();
        let all_bytes = parts.concat();
        let near = (0..3).chain(MESSAGE_DATA_BYTES_MAX - 2..MESSAGE_DATA_BYTES_MAX + 6);
        for offset in near.chain([all_bytes.len() - 1, all_bytes.len(), all_bytes.len() + 7]) {
            let mut slices = PackSlicer::from_offset(parts.clone(), offset as u64);
            let mut seen = Vec::new();
            loop {
                let data = slices.next_data().concat();
                if data.is_empty() {
                    break;
                }
                seen.push(data);
            }
            let (last, full) = seen.split_last().map_or((0, &[][..]), |(l, f)| (l.len(), f));
            assert!(
                last <= MESSAGE_DATA_BYTES_MAX
                    && full.iter().all(|data| data.len() == MESSAGE_DATA_BYTES_MAX)
            );
            assert_eq!(seen.concat(), all_bytes[offset.min(all_bytes.len())..], "from {offset}");
        }
    }

    #[test]
    fn pack_message_encodes_as_upload_pack_request() {
        let request = UploadPackRequest {
            project: "p".into(),
            pack: Bytes::from_static(&[7; 32]),
            size_bytes: 9,
            offset: 300,
            index: Bytes::from_static(b"index"),
            data: Bytes::new(),
        };
        for data in [vec![], vec![Bytes::from_static(b"one"), Bytes::from(noise(1, 999))]] {
            let message = PackMessage { head: request.clone(), data: data.clone() };
            let mut bytes = bytes::BytesMut::new();
            message.write(&mut bytes).expect("there is room");
            let read = UploadPackRequest::decode(bytes.freeze()).expect("it is one");
            assert_eq!(read, UploadPackRequest { data: data.concat().into(), ..request.clone() });
        }
    }
}
