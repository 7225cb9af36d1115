//! The child process of a preview.

use std::io::{self, Read, Write};
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use runyard_blobs::tree::{ChunkSource, ContentReader, ContentRef};
use runyard_requests::admission::child_limits::limit_own_resources;
use runyard_requests::http_error::API_VERSION;
use runyard_types::{Digest, decode, encode};
use serde_json::{Value, json};

use super::job::{ANSWER_BYTES_MAX, ChildMessage, PreviewFailure, PreviewJob, TableJob};
use crate::stored_table::stored_table;

/// `EX_IOERR` of `sysexits.h`.
const EXIT_IO_ERROR: i32 = 74;

/// Entry point of a preview's child process. Returns the exit code.
pub fn preview_child_main() -> i32 {
    let restrict = |job: &PreviewJob| {
        limit_own_resources(job.limits().memory_bytes, job.limits().time.as_secs());
    };
    match serve(io::stdin(), io::stdout(), restrict) {
        Ok(()) => 0,
        Err(_) => EXIT_IO_ERROR,
    }
}

/// Reads a job, calls `restrict` before it reads any user's data, and writes the answer.
pub(super) fn serve(
    input: impl Read + Send + 'static,
    output: impl Write + Send + 'static,
    restrict: impl FnOnce(&PreviewJob),
) -> io::Result<()> {
    let input = Mutex::new(Box::new(input) as _);
    let output = Mutex::new(Box::new(output) as _);
    let parent = Arc::new(ParentPipes { input, output });
    let job: PreviewJob =
        decode("a preview's job", &parent.receive()?).map_err(io::Error::other)?;
    restrict(&job);

    let answer = match &job {
        PreviewJob::Table(job) => table(Arc::clone(&parent), job),
        PreviewJob::GateDiff(job) => job.run(&*parent),
        PreviewJob::DatasetDiff(job) => job.run(&*parent),
    };
    let answer = match answer.map(|value| value.to_string()) {
        Ok(json) if json.len() <= ANSWER_BYTES_MAX => Ok(json),
        Ok(_) => Err(format!(
            "the preview exceeds {} MiB; {}",
            ANSWER_BYTES_MAX >> 20,
            job.limits().remedy
        )),
        Err(PreviewFailure(reason)) => Err(reason),
    };

    parent.send(&ChildMessage::Done(answer))
}

fn table(parent: Arc<ParentPipes>, job: &TableJob) -> Result<Value, PreviewFailure> {
    let failure = |reason: String| PreviewFailure(format!("cannot show {:?}: {reason}", job.path));
    // `id` names a chunk, or the top of `list_levels` nested lists of chunks.
    let reader =
        ContentReader::new(ContentRef { size: job.size, list_levels: job.list_levels, id: job.id });
    let file = stored_table(parent, reader, job.size);

    let table =
        runyard_tables::preview(&job.path, file).map_err(|error| failure(error.to_string()))?;
    Ok(json!({
        "api_version": API_VERSION,
        "columns": table.columns,
        "rows": table.rows,
        "is_truncated": table.is_truncated,
    }))
}

/// The connection to the coordinator. The child has one thread; the locks only let it share this.
struct ParentPipes {
    input: Mutex<Box<dyn Read + Send>>,
    output: Mutex<Box<dyn Write + Send>>,
}

impl ParentPipes {
    fn send(&self, message: &ChildMessage) -> io::Result<()> {
        let message = encode(message);
        let mut output = self.output.lock().unwrap_or_else(PoisonError::into_inner);
        output.write_all(&(message.len() as u32).to_le_bytes())?;
        output.write_all(&message)?;
        output.flush()
    }

    fn receive(&self) -> io::Result<Vec<u8>> {
        let mut length = [0; 4];
        let mut input = self.input.lock().unwrap_or_else(PoisonError::into_inner);
        input.read_exact(&mut length)?;
        let mut message = vec![0; u32::from_le_bytes(length) as usize];
        input.read_exact(&mut message)?;
        Ok(message)
    }
}

impl ChunkSource for ParentPipes {
    type Error = PreviewFailure;

    fn chunk(&self, id: &Digest) -> Result<Bytes, PreviewFailure> {
        let chunk = self.send(&ChildMessage::Chunk(*id)).and_then(|()| self.receive());
        chunk.map(Bytes::from).map_err(|error| PreviewFailure(error.to_string()))
    }
}
