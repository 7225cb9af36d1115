//! The limits of `Models/AddLabels`. The coordinator enforces them, and a client checks them before
//! it sends anything.

use prost::Message as _;

use crate::v1::RowLabel;

/// Maximum number of labels in one call.
pub const LABELS_MAX: u64 = 1_000_000;
/// Maximum sum of [`label_bytes`] in one call.
pub const LABELS_BYTES_MAX: u64 = 128 << 20;
/// Maximum of [`label_bytes`] for one label.
pub const LABEL_BYTES_MAX: u64 = 64 << 10;

/// Returns the size with which a label counts towards the limits.
pub fn label_bytes(label: &RowLabel) -> u64 {
    label.encoded_len() as u64
}
