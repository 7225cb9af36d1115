//! Writes down what clients do, while they do it.

use std::borrow::Cow;
use std::fs::File;
use std::io::{self, Write};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use crate::file::{EndKind, HistoryLine, header};
use crate::history::{Call, CallResponse};

/// Appends calls and answers to a file; clones write to the same one, from any thread.
///
/// Each costs one small write, so that nothing is missing but what was under way when the process was killed.
/// Should a write fail, the client is not bothered: [`finish`](Self::finish) tells.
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

/// A call that has begun. Dropped without a word, its end stays unknown.
#[derive(Debug)]
#[must_use = "the end of the call is to be told"]
pub struct PendingCall {
    shared: Arc<RecorderState>,
    call: u64,
}

impl Recorder {
    /// Begins a history in a new file.
    ///
    /// # Errors
    /// The file exists, or can't be written.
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

    /// Notes that a client is about to ask for something; to be called before it does.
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

    /// The time by which the history goes.
    pub fn elapsed(&self) -> Duration {
        self.shared.began.elapsed()
    }

    /// Says whether all was written.
    ///
    /// # Errors
    /// The first write that failed; the history is not to be trusted then.
    pub fn finish(self) -> io::Result<()> {
        let mut file = self.shared.file.lock().unwrap_or_else(PoisonError::into_inner);
        std::mem::replace(&mut file.1, Ok(()))
    }
}

impl PendingCall {
    /// The client was answered.
    pub fn answer(self, answer: CallResponse) {
        self.end(EndKind::Answer(answer));
    }

    /// Nobody knows whether it took effect, or still will: a deadline passed, a connection was lost.
    pub fn unknown(self, why: impl Into<String>) {
        self.end(EndKind::Unknown(why.into()));
    }

    /// It certainly had no effect, and never will. When in doubt it is [`unknown`](Self::unknown).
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
        // After a failure half a line may stand there, which no other may be joined to.
        if outcome.is_ok() {
            *outcome = text.map_err(io::Error::from).and_then(|text| file.write_all(&text));
        }
    }
}
