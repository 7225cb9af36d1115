//! The write-ahead log (WAL): its guarantees and its crash recovery.
//!
//! * The WAL is a chain of preallocated, zero-filled segment files. Each segment starts with a
//!   header (format, cluster, peer, sequence number, previous checksum). Each record's CRC32C is
//!   chained from the previous one, so a record or segment that was dropped, reordered or copied
//!   from elsewhere is detected.
//! * Every record starts on a new sector, and every written sector ends in a non-zero marker byte.
//!   A synced sector is never rewritten.
//! * Each record takes one write and one fdatasync, and nothing is written until the previous
//!   record's sync has returned. A power failure can therefore tear only the last record. A record
//!   is torn if one of its sectors still has a zero marker. It was never acknowledged, and recovery
//!   truncates it. Any other damage is corruption, and the WAL refuses to open.
//! * One preallocated segment is kept in reserve. See [`ReserveState`].

pub(crate) mod open;
pub(crate) mod record;
pub(crate) mod recovered;
pub(crate) mod scan;
pub(crate) mod sector;
pub(crate) mod segment;
pub(crate) mod writer;

pub(crate) use open::{OpenedLog, create, open};
pub(crate) use record::WalItem;
pub(crate) use recovered::{RecoveredWal, WalMetadata};
pub(crate) use segment::create_reserve_segment;
pub(crate) use writer::{AppendError, ReserveState, WalCapacity, WalWriter};
