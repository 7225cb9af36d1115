//! Encoding of WAL records. A record is a batch of items under one checksum.

use bytes::Bytes;
use raft::eraftpb::{Entry, EntryType};

use super::sector;
use crate::{
    codec::{FieldReader, MalformedRecord, put_bytes, put_u32, put_u64},
    members::Members,
    snapshot::SnapshotMeta,
};

/// One item in the WAL. Later items override earlier ones.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum WalItem {
    /// The cluster's initial members, treated as an entry at index 1 of term 1.
    Genesis(Members),
    /// The peer has started for the `incarnation`-th time.
    Started { incarnation: u64 },
    /// The cluster's generation, which rises with each restore or recovery.
    Generation(u64),
    /// The Raft term and the peer voted for in it (0 for none).
    Vote { term: u64, vote: u64 },
    /// A log entry. It replaces all entries at and after its index.
    Entry(Entry),
    /// All entries up to this index are committed.
    Commit(u64),
    /// Records a snapshot whose file is durable.
    Snapshot(SnapshotMeta),
}

// The tag byte that starts each encoded item.
const GENESIS: u8 = 1;
const STARTED: u8 = 2;
const GENERATION: u8 = 3;
const VOTE: u8 = 4;
const ENTRY: u8 = 5;
const COMMIT: u8 = 6;
const SNAPSHOT: u8 = 7;

/// Encoded size of an entry, excluding its data and context.
pub(crate) const ENTRY_OVERHEAD: usize = 1 + 1 + 8 + 8 + 4 + 4;

impl WalItem {
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Genesis(members) => {
                out.push(GENESIS);
                members.encode(out);
            }
            Self::Started { incarnation } => {
                out.push(STARTED);
                put_u64(out, *incarnation);
            }
            Self::Generation(generation) => {
                out.push(GENERATION);
                put_u64(out, *generation);
            }
            Self::Vote { term, vote } => {
                out.push(VOTE);
                put_u64(out, *term);
                put_u64(out, *vote);
            }
            Self::Entry(entry) => {
                out.push(ENTRY);
                out.push(match entry.entry_type {
                    EntryType::EntryNormal => 0,
                    EntryType::EntryConfChange => 1,
                    EntryType::EntryConfChangeV2 => 2,
                });
                put_u64(out, entry.index);
                put_u64(out, entry.term);
                put_bytes(out, &entry.data);
                put_bytes(out, &entry.context);
            }
            Self::Commit(index) => {
                out.push(COMMIT);
                put_u64(out, *index);
            }
            Self::Snapshot(meta) => {
                out.push(SNAPSHOT);
                meta.encode(out);
            }
        }
    }

    /// Returns an upper bound on the bytes that [`encode`](Self::encode) appends.
    pub(crate) fn size_max(&self) -> usize {
        match self {
            Self::Entry(entry) => ENTRY_OVERHEAD + entry.data.len() + entry.context.len(),
            // At most a tag byte and two `u64` fields.
            Self::Started { .. } | Self::Generation(_) | Self::Vote { .. } | Self::Commit(_) => 17,
            Self::Genesis(_) | Self::Snapshot(_) => {
                let mut bytes = Vec::new();
                self.encode(&mut bytes);
                bytes.len()
            }
        }
    }

    fn decode(reader: &mut FieldReader<'_>) -> Result<Self, MalformedRecord> {
        Ok(match reader.u8()? {
            GENESIS => Self::Genesis(Members::decode(reader)?),
            STARTED => Self::Started { incarnation: reader.u64()? },
            GENERATION => Self::Generation(reader.u64()?),
            VOTE => Self::Vote { term: reader.u64()?, vote: reader.u64()? },
            ENTRY => {
                let entry_type = match reader.u8()? {
                    0 => EntryType::EntryNormal,
                    1 => EntryType::EntryConfChange,
                    2 => EntryType::EntryConfChangeV2,
                    _ => return Err(MalformedRecord("unknown entry type")),
                };
                Self::Entry(Entry {
                    entry_type,
                    index: reader.u64()?,
                    term: reader.u64()?,
                    data: Bytes::copy_from_slice(reader.bytes()?),
                    context: Bytes::copy_from_slice(reader.bytes()?),
                    ..Entry::default()
                })
            }
            COMMIT => Self::Commit(reader.u64()?),
            SNAPSHOT => Self::Snapshot(SnapshotMeta::decode(reader)?),
            _ => {
                return Err(MalformedRecord("item type unknown to this version"));
            }
        })
    }
}

/// Size of a record header: length, sequence number, record checksum and header checksum.
pub(crate) const RECORD_HEADER_BYTES: usize = 4 + 8 + 4 + 4;

/// The decoded header of a record.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RecordHeader {
    pub(crate) length: usize,
    pub(crate) sequence: u64,
    pub(crate) crc: u32,
}

impl RecordHeader {
    /// Decodes a header. Returns `None` if its own checksum is wrong, so that a corrupt length is
    /// never trusted.
    pub(crate) fn decode(payload: &[u8]) -> Option<Self> {
        let mut reader = FieldReader::new(payload);
        let length = reader.u32().ok()? as usize;
        let sequence = reader.u64().ok()?;
        let crc = reader.u32().ok()?;
        let header_crc = reader.u32().ok()?;

        let expected = crc32c::crc32c(&payload[..RECORD_HEADER_BYTES - 4]);
        (header_crc == expected).then_some(Self { length, sequence, crc })
    }

    pub(crate) fn sectors(&self) -> usize {
        sector::sectors_for(RECORD_HEADER_BYTES + self.length)
    }
}

/// Computes a record's checksum, chained from the previous record's.
pub(crate) fn rolling_crc(previous: u32, sequence: u64, body: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c_append(previous, &sequence.to_le_bytes()), body)
}

/// Encodes `items` as one record. Returns its sectors and its checksum.
pub(crate) fn encode_record(items: &[WalItem], sequence: u64, previous_crc: u32) -> (Vec<u8>, u32) {
    let mut payload = vec![0; RECORD_HEADER_BYTES];
    for item in items {
        item.encode(&mut payload);
    }
    let crc = rolling_crc(previous_crc, sequence, &payload[RECORD_HEADER_BYTES..]);

    let mut header = Vec::with_capacity(RECORD_HEADER_BYTES);
    let length = payload.len() - RECORD_HEADER_BYTES;
    put_u32(&mut header, u32::try_from(length).expect("a record fits into a segment"));
    put_u64(&mut header, sequence);
    put_u32(&mut header, crc);
    let header_crc = crc32c::crc32c(&header);
    put_u32(&mut header, header_crc);

    payload[..RECORD_HEADER_BYTES].copy_from_slice(&header);
    (sector::pack_record(&payload), crc)
}

/// Decodes the items of a record whose checksum has been verified.
pub(crate) fn decode_items(body: &[u8]) -> Result<Vec<WalItem>, MalformedRecord> {
    let mut reader = FieldReader::new(body);
    let mut items = Vec::new();
    while !reader.is_empty() {
        items.push(WalItem::decode(&mut reader)?);
    }
    Ok(items)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_wal_item_round_trips() {
        let entry = Entry {
            index: 7,
            term: 3,
            data: Bytes::from_static(b"data"),
            context: Bytes::from_static(b"c"),
            ..Entry::default()
        };
        let all = vec![
            WalItem::Genesis(Members::with_only_voters(vec![1, 2])),
            WalItem::Started { incarnation: 4 },
            WalItem::Generation(9),
            WalItem::Vote { term: 3, vote: 2 },
            WalItem::Entry(entry),
            WalItem::Commit(6),
            WalItem::Snapshot(SnapshotMeta {
                index: 5,
                term: 2,
                bytes: 10,
                digest: [3; 32],
                members: Members::with_only_voters(vec![1]),
                is_from_peer: true,
            }),
        ];
        let mut bytes = Vec::new();
        for item in &all {
            let before = bytes.len();
            item.encode(&mut bytes);
            assert!(bytes.len() - before <= item.size_max(), "{item:?}");
        }
        assert_eq!(decode_items(&bytes).expect("well formed"), all);
        assert!(decode_items(&bytes[..bytes.len() - 1]).is_err());
        assert!(decode_items(&[99]).is_err());
    }
}
