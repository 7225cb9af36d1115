//! Refuses a submission whose `test.files` are not in its code snapshot.

use runyard_pipeline::{Pipeline, missing_test_files};
use runyard_proto::v1::CodeFile;
use tonic::Status;

/// Checks the stages of `pipeline`, which was parsed from `source`, against the snapshot's `files`.
pub(super) fn check(
    file_name: &str,
    source: &str,
    pipeline: &Pipeline,
    files: &[CodeFile],
) -> Result<(), Status> {
    let paths = Vec::from_iter(files.iter().map(|file| file.path.as_str()));
    match missing_test_files(file_name, source, &pipeline.stages, &paths).first() {
        Some(error) => Err(Status::invalid_argument(error.render(source))),
        None => Ok(()),
    }
}
