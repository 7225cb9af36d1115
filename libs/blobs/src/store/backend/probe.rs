//! Checks that a bucket does everything that the store relies on.

use bytes::Bytes;
use object_store::GetRange;
use runyard_s3::S3ErrorKind;

use super::{BucketBackend, PackReadError, StoreBackend as _, WriteOptions};
use crate::store::StoreError;
use crate::store::pack_name::random_number;

pub(in crate::store) const PROBE_DIR: &str = "probe";

impl BucketBackend {
    /// Writes, reads, lists and deletes a small object.
    pub(in crate::store) fn probe(&self) -> Result<(), StoreError> {
        let file_name = format!("{:016x}", random_number());
        let name = format!("{PROBE_DIR}/{file_name}");
        let data: Bytes = (0..128).flat_map(|_| random_number().to_le_bytes()).collect();
        self.put(&name, std::slice::from_ref(&data), WriteOptions::default())?;

        let read_result = self.probe_reads(&name, &file_name, &data);
        let delete_result = self.delete(&name);
        read_result.and(delete_result)?;
        self.require(self.get(&name)?.is_none(), "it still serves an object that was deleted")
    }

    fn probe_reads(&self, name: &str, file_name: &str, data: &Bytes) -> Result<(), StoreError> {
        let is_listed = self.names(PROBE_DIR)?.iter().any(|listed| listed == file_name);
        self.require(is_listed, "a listing does not show an object that was just written")?;
        let is_same = self.get(name)?.as_ref() == Some(data);
        self.require(is_same, "it does not return an object that was just written")?;

        // A pack's last block and its index are requested without knowing the pack's size.
        let ranges = [
            (GetRange::Bounded(100..200), data.slice(100..200)),
            (GetRange::Bounded(1_000..9_000), data.slice(1_000..)),
            (GetRange::Suffix(9_000), data.clone()),
        ];
        for (range, expected) in ranges {
            let is_correct = match self.get_part(name, range) {
                Ok(part) => part.data == expected,
                Err(PackReadError::Damaged(_)) => false,
                Err(PackReadError::Unavailable(StoreError::Bucket(error)))
                    if matches!(error.kind(), S3ErrorKind::Other | S3ErrorKind::InvalidRange) =>
                {
                    false
                }
                Err(PackReadError::Unavailable(error)) => return Err(error),
            };
            self.require(
                is_correct,
                "it does not answer a range request with status 206 and that range",
            )?;
        }
        Ok(())
    }

    fn require(&self, condition: bool, reason: &'static str) -> Result<(), StoreError> {
        let location = self.location().to_string();
        if condition { Ok(()) } else { Err(StoreError::Unsuitable { location, reason }) }
    }
}
