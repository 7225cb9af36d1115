//! HTTP/1.1 connections to a replica, and the pool of idle ones.

use std::io;
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use bytes::BytesMut;
use socket2::SockRef;

use crate::dial::{ReplicaStream, move_to_this_thread};
use crate::threads::{self, THREADS_MAX};

/// Shorter than the time after which common servers close an idle connection: two seconds for
/// gunicorn, five for uvicorn.
pub(crate) const IDLE_TIMEOUT: Duration = Duration::from_secs(1);
/// Bounds on the buffer space for one read. It follows the size of the previous read.
const READ_MIN: usize = 4 * 1024;
const READ_MAX: usize = 128 * 1024;

#[derive(Debug)]
pub(crate) struct ReplicaConnection {
    pub(crate) stream: ReplicaStream,
    /// Received bytes that are not decoded yet.
    pub(crate) input: BytesMut,
    /// Unsent bytes: at most a request's head and one frame of its body.
    pub(crate) output: BytesMut,
    last_read_bytes: usize,
}

impl ReplicaConnection {
    pub(crate) fn new(stream: ReplicaStream) -> Box<Self> {
        Box::new(Self {
            stream,
            input: BytesMut::new(),
            output: BytesMut::new(),
            last_read_bytes: 0,
        })
    }

    /// Reads more input. Returns `false` at the end of the stream.
    pub(crate) fn poll_fill(&mut self, context: &mut Context<'_>) -> Poll<io::Result<bool>> {
        self.input.reserve((self.last_read_bytes * 2).clamp(READ_MIN, READ_MAX));
        let stream = Pin::new(&mut self.stream);
        self.last_read_bytes =
            ready!(tokio_util::io::poll_read_buf(stream, context, &mut self.input))?;
        Poll::Ready(Ok(self.last_read_bytes > 0))
    }
}

/// The idle connections to one replica, by thread. A connection is opened only if none is idle, so
/// the concurrency limit bounds their number.
#[derive(Debug, Default)]
pub(crate) struct ConnectionPool([IdleConnections; THREADS_MAX]);

type IdleList = Vec<(Box<ReplicaConnection>, Instant)>;

/// Aligned so that threads share no cache line.
#[derive(Debug, Default)]
#[repr(align(64))]
struct IdleConnections(Mutex<IdleList>);

impl IdleConnections {
    fn lock(&self) -> MutexGuard<'_, IdleList> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn pop(&self, now: Instant, check: OpenCheck) -> Option<Box<ReplicaConnection>> {
        loop {
            let (mut connection, idle_since) = self.lock().pop()?;
            if now - idle_since < IDLE_TIMEOUT && check.passes(&mut connection.stream) {
                return Some(connection);
            }
        }
    }
}

/// How to find out that the server has neither closed an idle connection nor written to it.
#[derive(Debug, Clone, Copy)]
pub(crate) enum OpenCheck {
    /// From the runtime's last poll, which normally takes no system call.
    LastPoll,
    /// From the kernel, for a request that cannot be sent again.
    Kernel,
}

impl OpenCheck {
    fn passes(self, stream: &mut ReplicaStream) -> bool {
        let read = match self {
            Self::LastPoll => stream.socket().try_read(&mut [0]),
            Self::Kernel => SockRef::from(&*stream.socket()).peek(&mut [MaybeUninit::uninit()]),
        };
        read.is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
            && !stream.has_buffered_input()
    }
}

impl ConnectionPool {
    /// Takes an idle connection, from another thread if necessary. A server that handles one
    /// connection at a time would not accept a new one while another is idle.
    pub(crate) fn take(&self, now: Instant, check: OpenCheck) -> Option<Box<ReplicaConnection>> {
        self.0[threads::current_index()].pop(now, check).or_else(|| {
            let mut other = self.0.iter().find_map(|idle| idle.pop(now, OpenCheck::Kernel))?;
            move_to_this_thread(other.stream.socket()).ok().map(|()| other)
        })
    }

    pub(crate) fn put(&self, connection: Box<ReplicaConnection>, now: Instant) {
        self.0[threads::current_index()].lock().push((connection, now));
    }

    pub(crate) fn close_expired(&self, now: Instant) {
        for idle in &self.0 {
            idle.lock().retain(|(_, idle_since)| now - *idle_since < IDLE_TIMEOUT);
        }
    }
}
