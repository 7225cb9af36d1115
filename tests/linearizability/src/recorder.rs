//! Records client operations to a history file as they happen.

use std::borrow::Cow;
use std::fs::File;
use std::io::{self, Write};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use crate::file::{EndKind, HistoryLine, header};
use crate::history::{Call, CallResponse};

/// Appends calls and responses to a file. Clones share the file and may be used from any thread.
///
/// Each event is one small write, so killing the process loses only what was in flight. Write
/// errors do not interrupt the client; [`finish`](Self::finish) reports them.
#[derive(Debug, Clone)]
pub struct Recorder {
    shared: Arc<RecorderState>,
}

#[derive(Debug)]
struct RecorderState {
    began: Instant,
    next: AtomicU64,
    file: Mutex<(File, io::Result<()>)>,
}

/// A call in progress. If it is dropped without recording an outcome, the outcome is unknown.
#[derive(Debug)]
#[must_use = "the end of the call is to be told"]
pub struct PendingCall {
    shared: Arc<RecorderState>,
    call: u64,
}

impl Recorder {
    /// Creates a new history file.
    ///
    /// # Errors
    /// Fails if the file exists or cannot be written.
    pub fn create(path: &Path) -> io::Result<Self> {
        let mut file =
            fs_err::OpenOptions::new().append(true).create_new(true).open(path)?.into_parts().0;
        file.write_all(header().as_bytes())?;
        let shared = RecorderState {
            began: Instant::now(),
            next: AtomicU64::new(0),
            file: Mutex::new((file, Ok(()))),
        };
        Ok(Self { shared: Arc::new(shared) })
    }

    /// Records the start of a call. Must be called before the client sends the request.
    pub fn begin(&self, client: u32, call: &Call) -> PendingCall {
        let number = self.shared.next.fetch_add(1, Ordering::Relaxed);
        let at_ns = self.shared.now();
        self.shared.write(&HistoryLine::Begin {
            call: number,
            at_ns,
            client,
            what: Cow::Borrowed(call),
        });
        PendingCall { shared: self.shared.clone(), call: number }
    }

    /// Returns the current time on the history's clock.
    pub fn elapsed(&self) -> Duration {
        self.shared.began.elapsed()
    }

    /// Reports whether all events were written.
    ///
    /// # Errors
    /// Returns the first write error, in which case the history is unreliable.
    pub fn finish(self) -> io::Result<()> {
        let mut file = self.shared.file.lock().unwrap_or_else(PoisonError::into_inner);
        std::mem::replace(&mut file.1, Ok(()))
    }
}

impl PendingCall {
    /// Records the response.
    pub fn answer(self, answer: CallResponse) {
        self.end(EndKind::Answer(answer));
    }

    /// Records that the call may or may not take effect, as after a timeout or a lost connection.
    pub fn unknown(self, why: impl Into<String>) {
        self.end(EndKind::Unknown(why.into()));
    }

    /// Records that the call definitely had no effect and never will. When in doubt, use
    /// [`unknown`](Self::unknown).
    pub fn failed(self, why: impl Into<String>) {
        self.end(EndKind::Failed(why.into()));
    }

    fn end(self, how: EndKind) {
        let at_ns = self.shared.now();
        self.shared.write(&HistoryLine::End { end: self.call, at_ns, how });
    }
}

impl RecorderState {
    fn now(&self) -> u64 {
        u64::try_from(self.began.elapsed().as_nanos()).unwrap_or(u64::MAX)
    }

    fn write(&self, line: &HistoryLine<'_>) {
        let text = serde_json::to_vec(line).map(|mut text| {
            text.push(b'\n');
            text
        });
        let mut file = self.file.lock().unwrap_or_else(PoisonError::into_inner);
        let (file, outcome) = &mut *file;
        // A failed write may have left a partial line, so append nothing after it.
        if outcome.is_ok() {
            *outcome = text.map_err(io::Error::from).and_then(|text| file.write_all(&text));
        }
    }
}
