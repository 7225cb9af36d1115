//! Asynchronous I/O on a pseudo-terminal.

use std::io;
use std::os::fd::OwnedFd;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use runyard_runtime::PtyMaster;
use tokio::io::unix::AsyncFd;
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf};

use crate::host::async_fd;

/// The master side of a pseudo-terminal, for async reading, writing or both.
#[derive(Debug)]
pub(super) struct AsyncTerminal(AsyncFd<OwnedFd>);

impl AsyncTerminal {
    pub(super) fn new(terminal: PtyMaster) -> io::Result<Self> {
        async_fd::register(terminal.into(), Interest::READABLE | Interest::WRITABLE).map(Self)
    }
}

impl AsyncRead for AsyncTerminal {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        loop {
            let mut ready = ready!(self.0.poll_read_ready(cx))?;
            let read = |fd: &AsyncFd<OwnedFd>| {
                nix::unistd::read(fd, buffer.initialize_unfilled()).map_err(io::Error::from)
            };
            // `Err` means that the readiness was spurious.
            if let Ok(read) = ready.try_io(read) {
                return Poll::Ready(read.map(|bytes| buffer.advance(bytes)));
            }
        }
    }
}

impl AsyncWrite for AsyncTerminal {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        loop {
            let mut ready = ready!(self.0.poll_write_ready(cx))?;
            let write =
                |fd: &AsyncFd<OwnedFd>| nix::unistd::write(fd, bytes).map_err(io::Error::from);
            if let Ok(written) = ready.try_io(write) {
                return Poll::Ready(written);
            }
        }
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
