//! Reads the records of one segment, and distinguishes a torn write at its end from corruption.

use super::{
    record::{self, RECORD_HEADER_BYTES, RecordHeader, WalItem},
    sector::{self, SECTOR_BYTES, SECTOR_PAYLOAD_BYTES, SectorMarker},
};

/// What follows the last complete record in a segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SegmentEnd {
    /// Nothing was written after the last record.
    Clean,
    /// Fragments of an incompletely written record follow, up to the offset `until`.
    Torn { until: usize },
}

/// The result of scanning one segment.
#[derive(Debug)]
pub(crate) struct ScannedSegment {
    /// The items, each with the offset of its record.
    pub(crate) items: Vec<(usize, WalItem)>,
    /// The offset just past the last record.
    pub(crate) end: usize,
    /// The offset of the last record, if there is one.
    pub(crate) last_record_offset: Option<usize>,
    pub(crate) tail: SegmentEnd,
    /// The rolling checksum after the last record.
    pub(crate) crc: u32,
    /// The sequence number that the next record must have.
    pub(crate) next_record: u64,
}

/// Damage that a power failure cannot explain.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Corruption {
    pub(crate) offset: usize,
    pub(crate) reason: &'static str,
}

/// Reads the records of `segment`. `crc` and `next_record` are the starting values from its header.
pub(crate) fn scan(
    segment: &[u8],
    crc: u32,
    next_record: u64,
) -> Result<ScannedSegment, Corruption> {
    let mut scanned = ScannedSegment {
        items: Vec::new(),
        end: SECTOR_BYTES,
        last_record_offset: None,
        tail: SegmentEnd::Clean,
        crc,
        next_record,
    };

    while let Some(first_sector) = segment.get(scanned.end..scanned.end + SECTOR_BYTES) {
        let corrupt = |reason| Err(Corruption { offset: scanned.end, reason });
        match SectorMarker::from_sector(first_sector) {
            SectorMarker::Unwritten => break,
            SectorMarker::First => {}
            SectorMarker::Header | SectorMarker::Continued => {
                return corrupt("expected the first sector of a record");
            }
            SectorMarker::Unknown => return corrupt("invalid sector marker"),
        }

        // The first sector was fully written, so a bad header is corruption. Its length must not be
        // used to decide which sectors belong to the record.
        let Some(header) = RecordHeader::decode(&first_sector[..SECTOR_PAYLOAD_BYTES]) else {
            return corrupt("record header checksum mismatch");
        };
        let Some(sectors) = segment.get(scanned.end..scanned.end + header.sectors() * SECTOR_BYTES)
        else {
            return corrupt("a record extends past the end of its segment");
        };
        if !is_complete(sectors, scanned.end)? {
            break;
        }

        let payload = sector::unpack(sectors);
        let body = &payload[RECORD_HEADER_BYTES..RECORD_HEADER_BYTES + header.length];
        if header.sequence != scanned.next_record {
            return corrupt("unexpected record sequence number");
        }
        if record::rolling_crc(scanned.crc, header.sequence, body) != header.crc {
            return corrupt("record checksum mismatch");
        }
        if !sector::is_zero(&payload[RECORD_HEADER_BYTES + header.length..]) {
            return corrupt("invalid padding after a record");
        }
        let Ok(items) = record::decode_items(body) else {
            return corrupt("this version cannot decode the record");
        };

        let offset = scanned.end;
        scanned.items.extend(items.into_iter().map(|item| (offset, item)));
        scanned.last_record_offset = Some(scanned.end);
        scanned.end += sectors.len();
        scanned.crc = header.crc;
        scanned.next_record += 1;
    }

    scanned.tail = classify_tail(segment, scanned.end)?;
    Ok(scanned)
}

/// Returns whether all sectors of a record were written.
fn is_complete(sectors: &[u8], offset: usize) -> Result<bool, Corruption> {
    let mut is_complete = true;
    for (number, sector) in sectors.chunks_exact(SECTOR_BYTES).enumerate().skip(1) {
        match SectorMarker::from_sector(sector) {
            SectorMarker::Continued => {}
            SectorMarker::Unwritten => is_complete = false,
            SectorMarker::First | SectorMarker::Header | SectorMarker::Unknown => {
                let offset = offset + number * SECTOR_BYTES;
                return Err(Corruption { offset, reason: "invalid sector inside a record" });
            }
        }
    }
    Ok(is_complete)
}

/// Classifies the bytes from `end` on. A record is started only after the previous one was synced,
/// so the start of a later record here means that a synced sector was lost.
fn classify_tail(segment: &[u8], end: usize) -> Result<SegmentEnd, Corruption> {
    let mut written_end = None;
    for (number, sector) in segment[end..].chunks(SECTOR_BYTES).enumerate() {
        let offset = end + number * SECTOR_BYTES;
        match SectorMarker::from_sector(sector) {
            SectorMarker::First if offset == end => {}
            SectorMarker::Continued | SectorMarker::Unwritten if offset != end => {}
            SectorMarker::Unwritten => {}
            SectorMarker::First => {
                return Err(Corruption {
                    offset: end,
                    reason: "a record is missing, but a later one exists",
                });
            }
            SectorMarker::Continued | SectorMarker::Header | SectorMarker::Unknown => {
                return Err(Corruption { offset, reason: "invalid data after the last record" });
            }
        }

        if !sector::is_zero(sector) {
            written_end = Some(offset + sector.len());
        }
    }
    Ok(written_end.map_or(SegmentEnd::Clean, |until| SegmentEnd::Torn { until }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn segment(records: &[usize]) -> (Vec<u8>, Vec<usize>) {
        let mut bytes = vec![0; SECTOR_BYTES];
        let (mut crc, mut starts) = (7, Vec::new());
        for (number, entries) in records.iter().enumerate() {
            let items: Vec<WalItem> =
                (0..*entries).map(|n| WalItem::Vote { term: n as u64 + 1, vote: 3 }).collect();
            let (sectors, next) = record::encode_record(&items, number as u64 + 5, crc);
            starts.push(bytes.len());
            bytes.extend_from_slice(&sectors);
            crc = next;
        }
        bytes.resize(bytes.len() + 8 * SECTOR_BYTES, 0);
        (bytes, starts)
    }

    #[test]
    fn f2_record_truncated_at_any_byte_is_torn_and_earlier_records_survive() {
        let (whole, starts) = segment(&[3, 100, 90]);
        let end = whole.len() - 8 * SECTOR_BYTES;
        for cut in starts[2]..end {
            let mut torn = whole.clone();
            torn[cut..].fill(0);
            let found = scan(&torn, 7, 5).unwrap_or_else(|rot| panic!("cut at {cut}: {rot:?}"));
            // The final marker is the record's last byte, so every cut removes it, even one within
            // the zero padding.
            assert_eq!(found.items.len(), 103, "cut at {cut}");
            assert_eq!(found.end, starts[2]);
        }
        assert_eq!(scan(&whole, 7, 5).expect("whole").items.len(), 193);
    }

    #[test]
    fn f2_every_subset_of_the_last_records_sectors() {
        let (whole, starts) = segment(&[3, 130]);
        let sectors = (whole.len() - 8 * SECTOR_BYTES - starts[1]) / SECTOR_BYTES;
        assert!((4..=8).contains(&sectors), "{sectors}");
        for kept in 0..1_u32 << sectors {
            let mut torn = whole.clone();
            for sector in (0..sectors).filter(|sector| kept >> sector & 1 == 0) {
                torn[starts[1] + sector * SECTOR_BYTES..][..SECTOR_BYTES].fill(0);
            }
            let found = scan(&torn, 7, 5).unwrap_or_else(|rot| panic!("kept {kept:b}: {rot:?}"));
            let all = kept + 1 == 1 << sectors;
            assert_eq!(found.items.len(), if all { 133 } else { 3 });
            let torn_end = matches!(found.tail, SegmentEnd::Torn { .. });
            assert_eq!(torn_end, !all && kept != 0, "kept {kept:b}");
        }
    }

    #[test]
    fn f5_lost_sector_in_non_final_record_is_corruption() {
        let (whole, starts) = segment(&[3, 100, 90]);
        for lost in (starts[1]..starts[2]).step_by(SECTOR_BYTES) {
            let mut rotten = whole.clone();
            rotten[lost..lost + SECTOR_BYTES].fill(0);
            assert!(scan(&rotten, 7, 5).is_err(), "sector at {lost}");
        }
    }
}
