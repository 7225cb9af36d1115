//! Flow control for byte streams that are sent as messages of a gRPC stream, in both directions and
//! alongside other messages.
//!
//! Each side has at most [`WINDOW_BYTES`] in flight until the other acknowledges them. This
//! backpressure keeps a slow or stalled reader from blocking the other messages or the connection's
//! other streams.

use std::future::Future;
use std::io;
use std::time::Duration;

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::{Semaphore, mpsc};

/// Maximum unacknowledged bytes. The receiver can buffer this many, so it never has to wait for its
/// writer.
pub const WINDOW_BYTES: usize = 1 << 20;
/// Maximum size of any message on such a gRPC stream, whether it carries data or not.
pub const MESSAGE_BYTES_MAX: usize = 512 << 10;
/// Maximum data bytes per message.
const CHUNK_BYTES: usize = 64 << 10;
/// Number of consumed bytes that triggers an acknowledgement.
const ACK_THRESHOLD_BYTES: u64 = (WINDOW_BYTES / 4) as u64;
/// How long to wait for more data after the source has finished, because another process may hold
/// it open forever.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(500);

/// The send window: how many bytes may be sent before the next acknowledgement.
#[derive(Debug)]
pub struct FlowWindow(Semaphore);

impl Default for FlowWindow {
    fn default() -> Self {
        Self(Semaphore::new(WINDOW_BYTES))
    }
}

impl FlowWindow {
    /// Records that the other end has acknowledged `bytes`.
    pub fn acknowledge(&self, bytes: u64) {
        // Never release more than is in flight, whatever the other end claims.
        let in_flight = WINDOW_BYTES.saturating_sub(self.0.available_permits());
        self.0.add_permits(usize::try_from(bytes).unwrap_or(usize::MAX).min(in_flight));
    }

    async fn reserve(&self, bytes: usize) {
        // The semaphore is never closed, and a chunk is much smaller than the window.
        if let Ok(permits) = self.0.acquire_many(bytes as u32).await {
            permits.forget();
        }
    }
}

/// Sends data from `source` until it ends or the channel closes. Once `source_finished` completes,
/// only drains the data that is still available.
pub async fn send<T>(
    mut source: impl AsyncRead + Unpin,
    window: &FlowWindow,
    sender: &mpsc::Sender<T>,
    data_message: impl Fn(Bytes) -> T,
    source_finished: impl Future<Output = ()>,
) {
    let mut buffer = vec![0; CHUNK_BYTES];
    let mut source_finished = std::pin::pin!(source_finished);
    let mut is_draining = false;

    loop {
        let read = tokio::select! {
            // Available data takes priority. Cancel-safe: a dropped read has consumed nothing.
            biased;
            read = source.read(&mut buffer) => read,
            () = &mut source_finished, if !is_draining => {
                is_draining = true;
                continue;
            }
            () = tokio::time::sleep(DRAIN_TIMEOUT), if is_draining => return,
        };

        // Treat errors as end of file: reading a terminal whose other end is closed returns an
        // error.
        let Ok(read @ 1..) = read else { return };
        window.reserve(read).await;
        if sender.send(data_message(Bytes::copy_from_slice(&buffer[..read]))).await.is_err() {
            return;
        }
    }
}

/// Copies `reader` to `writer` until end of file, and sends acknowledgements through `ack_sender`.
///
/// # Errors
/// Fails if the writer accepts no more data.
pub async fn copy_and_acknowledge<T>(
    mut reader: impl AsyncRead + Unpin,
    mut writer: impl AsyncWrite + Unpin,
    ack_sender: &mpsc::Sender<T>,
    ack_message: impl Fn(u64) -> T,
) -> io::Result<()> {
    let mut buffer = vec![0; CHUNK_BYTES];
    let mut unacknowledged_bytes = 0;
    loop {
        let read = reader.read(&mut buffer).await?;
        if read == 0 {
            return writer.shutdown().await;
        }

        writer.write_all(&buffer[..read]).await?;
        writer.flush().await?;

        unacknowledged_bytes += read as u64;
        if unacknowledged_bytes >= ACK_THRESHOLD_BYTES {
            // If the acknowledgement cannot be sent, no more data will arrive anyway.
            let _ = ack_sender.send(ack_message(std::mem::take(&mut unacknowledged_bytes))).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use futures::FutureExt as _;
    use tokio::io::{duplex, repeat};

    use super::*;

    #[derive(Debug)]
    enum FlowMessage {
        Data(Bytes),
        Taken(u64),
    }

    #[tokio::test]
    async fn unacknowledged_bytes_never_exceed_the_flow_window() {
        let (to, mut sent) = mpsc::channel(1_000);
        let window = FlowWindow::default();
        let sending = send(repeat(7), &window, &to, FlowMessage::Data, pending());
        // The reader and the channel are always ready, so only the window can end this poll.
        assert!(tokio::task::unconstrained(sending).now_or_never().is_none(), "it waits");
        let mut bytes = 0;
        while let Ok(FlowMessage::Data(piece)) = sent.try_recv() {
            bytes += piece.len();
        }
        assert_eq!(bytes, WINDOW_BYTES);
        window.acknowledge(u64::MAX);
        assert_eq!(window.0.available_permits(), WINDOW_BYTES, "a word too much opens no wider");
    }

    #[tokio::test]
    async fn data_larger_than_the_flow_window_arrives_in_order() {
        let bytes: Vec<u8> = (0..5 * WINDOW_BYTES).map(|n| (n / 251) as u8).collect();
        let (to, mut sent) = mpsc::channel(4);
        let (tell, mut told) = mpsc::channel(4);
        let (mut put, arrived) = duplex(WINDOW_BYTES);
        let (window, mut written) = (FlowWindow::default(), Vec::new());
        let sending = async {
            send(&bytes[..], &window, &to, FlowMessage::Data, pending()).await;
            drop(to);
        };
        let moving = async {
            while let Some(FlowMessage::Data(piece)) = sent.recv().await {
                put.write_all(&piece).await.expect("there is room");
            }
            drop(put);
        };
        let writing = async {
            copy_and_acknowledge(arrived, &mut written, &tell, FlowMessage::Taken)
                .await
                .expect("written");
            drop(tell);
        };
        let telling = async {
            while let Some(FlowMessage::Taken(bytes)) = told.recv().await {
                window.acknowledge(bytes);
            }
        };
        tokio::join!(sending, moving, writing, telling);
        assert!(written == bytes);
    }

    #[tokio::test]
    async fn send_finishes_after_end_signal_even_if_source_stays_open() {
        let (mut held, source) = duplex(64);
        held.write_all(b"last words").await.expect("there is room");
        let (to, mut sent) = mpsc::channel(4);
        send(source, &FlowWindow::default(), &to, FlowMessage::Data, async {}).await;
        let Some(FlowMessage::Data(piece)) = sent.recv().await else { panic!("nothing came") };
        assert_eq!(piece, "last words");
        drop(held);
    }
}
