//! Converts between [`TaskReads`] and its message.

use runyard_types::{Digest, OpenedFiles, TaskReads};

use crate::v1;

impl From<&TaskReads> for v1::Reads {
    fn from(reads: &TaskReads) -> Self {
        let message =
            |files: &OpenedFiles| v1::OpenedFiles { paths: Vec::from_iter(files.0.clone()) };
        let host = reads.host.iter().map(|(path, fingerprint)| {
            (path.clone(), fingerprint.map(String::from).unwrap_or_default())
        });
        Self {
            files: reads.files.as_ref().map(message),
            server_files: reads.server_files.as_ref().map(message),
            host: host.collect(),
            hub_models: reads.hub_models.clone().into_iter().collect(),
            hub_extensions: reads.hub_extensions.iter().cloned().collect(),
        }
    }
}

impl From<&v1::Reads> for TaskReads {
    fn from(reads: &v1::Reads) -> Self {
        let files =
            |message: &v1::OpenedFiles| OpenedFiles(message.paths.iter().cloned().collect());
        let host = reads.host.iter().map(|(path, text)| (path.clone(), Digest::parse(text).ok()));
        Self {
            files: reads.files.as_ref().map(files),
            server_files: reads.server_files.as_ref().map(files),
            host: host.collect(),
            hub_models: reads.hub_models.clone().into_iter().collect(),
            hub_extensions: reads.hub_extensions.iter().cloned().collect(),
        }
    }
}
