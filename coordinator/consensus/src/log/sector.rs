//! The WAL's sector format: 511 bytes of payload and a marker byte.
//!
//! The marker comes last, so a write interrupted at any byte leaves it zero. The three marker
//! values differ from each other and from zero in at least four bits.

/// The unit that a disk writes atomically.
pub(crate) const SECTOR_BYTES: usize = 512;
/// Payload bytes per sector.
pub(crate) const SECTOR_PAYLOAD_BYTES: usize = SECTOR_BYTES - 1;

const HEADER: u8 = 0xc3;
const FIRST: u8 = 0xa5;
const CONTINUED: u8 = 0x5a;

/// The kind of a sector, according to its last byte.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SectorMarker {
    /// Not written, or only partially written.
    Unwritten,
    /// A segment's header.
    Header,
    /// The first sector of a record.
    First,
    /// A later sector of a record.
    Continued,
    /// An invalid marker, which indicates corruption.
    Unknown,
}

impl SectorMarker {
    pub(crate) fn from_sector(sector: &[u8]) -> Self {
        match sector.last() {
            Some(0) => Self::Unwritten,
            Some(&HEADER) => Self::Header,
            Some(&FIRST) => Self::First,
            Some(&CONTINUED) => Self::Continued,
            _ => Self::Unknown,
        }
    }
}

/// Returns the number of sectors needed for `payload` bytes.
pub(crate) fn sectors_for(payload: usize) -> usize {
    payload.div_ceil(SECTOR_PAYLOAD_BYTES)
}

/// Encodes a segment header as one sector. `payload` must fit.
pub(crate) fn pack_header(payload: &[u8]) -> Vec<u8> {
    pack(payload, HEADER)
}

/// Splits a record's payload into marked sectors.
pub(crate) fn pack_record(payload: &[u8]) -> Vec<u8> {
    pack(payload, FIRST)
}

fn pack(payload: &[u8], first_marker: u8) -> Vec<u8> {
    let mut sectors = Vec::with_capacity(sectors_for(payload.len()) * SECTOR_BYTES);
    for (number, piece) in payload.chunks(SECTOR_PAYLOAD_BYTES).enumerate() {
        sectors.extend_from_slice(piece);
        sectors.resize(number * SECTOR_BYTES + SECTOR_PAYLOAD_BYTES, 0);
        sectors.push(if number == 0 { first_marker } else { CONTINUED });
    }
    sectors
}

/// Returns whether `bytes` is all zeros. Most of a WAL is unwritten and all of it is checked at
/// every start, so this compares blocks with `memcmp`, which is fast in every build profile.
pub(crate) fn is_zero(bytes: &[u8]) -> bool {
    bytes.chunks(SECTOR_BYTES).all(|block| block == &[0; SECTOR_BYTES][..block.len()])
}

/// Returns the payload of `sectors`, including padding.
pub(crate) fn unpack(sectors: &[u8]) -> Vec<u8> {
    let mut payload = Vec::with_capacity(sectors.len());
    for sector in sectors.chunks_exact(SECTOR_BYTES) {
        payload.extend_from_slice(&sector[..SECTOR_PAYLOAD_BYTES]);
    }
    payload
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sector_packing_round_trips_and_marks_every_sector() {
        for length in [1, 510, 511, 512, 1022, 1023, 5000] {
            let payload: Vec<u8> = (0..length).map(|n| (n % 251) as u8).collect();
            let sectors = pack_record(&payload);
            assert_eq!(sectors.len(), sectors_for(length) * SECTOR_BYTES);
            let back = unpack(&sectors);
            assert_eq!(&back[..length], &payload[..]);
            assert!(is_zero(&back[length..]), "padding is zero");
            for (number, sector) in sectors.chunks(SECTOR_BYTES).enumerate() {
                let expected =
                    if number == 0 { SectorMarker::First } else { SectorMarker::Continued };
                assert_eq!(SectorMarker::from_sector(sector), expected);
            }
        }
    }

    #[test]
    fn is_zero_detects_any_set_bit() {
        let mut bytes = vec![0; 2 * SECTOR_BYTES + 7];
        assert!(is_zero(&bytes) && is_zero(&[]));
        for at in 0..bytes.len() {
            bytes[at] = 1 << (at % 8);
            assert!(!is_zero(&bytes), "byte {at}");
            bytes[at] = 0;
        }
    }

    #[test]
    fn one_flipped_bit_never_turns_a_marker_into_another_or_into_zero() {
        for marker in [HEADER, FIRST, CONTINUED] {
            for bit in 0..8 {
                assert_eq!(
                    SectorMarker::from_sector(&[marker ^ (1 << bit)]),
                    SectorMarker::Unknown
                );
            }
        }
    }
}
