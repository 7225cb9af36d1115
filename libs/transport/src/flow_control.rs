//! Bytes that go as messages of a stream, beside others: from a reader here to a writer at the other end, and back.
//!
//! Each side has at most [`WINDOW_BYTES`] on their way until the other says that it has taken them. So what is read slowly, or
//! not at all, holds up neither the words beside it nor other streams of the connection.

use std::future::Future;
use std::io;
use std::time::Duration;

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::{Semaphore, mpsc};

/// Bytes that may be on their way. Whoever receives them has room for so many, and need not wait for his writer.
pub const WINDOW_BYTES: usize = 1 << 20;
/// The largest message that has such bytes, or says what they are for.
pub const MESSAGE_BYTES_MAX: usize = 512 << 10;
/// What of them one message has.
const PIECE_BYTES: usize = 64 << 10;
/// What was taken is told for so many bytes at once.
const ACK_THRESHOLD_BYTES: u64 = (WINDOW_BYTES / 4) as u64;
/// After the source is over, how long more may take to come: somebody else may hold it open for ever.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(500);

/// What may be sent before the other end has taken more.
#[derive(Debug)]
pub struct FlowWindow(Semaphore);

impl Default for FlowWindow {
    fn default() -> Self {
        Self(Semaphore::new(WINDOW_BYTES))
    }
}

impl FlowWindow {
    /// The other end says that it has taken so many bytes.
    pub fn taken(&self, bytes: u64) {
        // Never more than were on their way, whatever it says.
        let missing = WINDOW_BYTES.saturating_sub(self.0.available_permits());
        self.0.add_permits(usize::try_from(bytes).unwrap_or(usize::MAX).min(missing));
    }

    async fn take(&self, bytes: usize) {
        // Nobody closes it, and a piece is much less than the window.
        if let Ok(room) = self.0.acquire_many(bytes as u32).await {
            room.forget();
        }
    }
}

/// Sends what comes from `source` until it ends, or nobody takes messages any more. Once `over` has come, only what is
/// there is sent.
pub async fn send<T>(
    mut source: impl AsyncRead + Unpin,
    window: &FlowWindow,
    to: &mpsc::Sender<T>,
    message: impl Fn(Bytes) -> T,
    over: impl Future<Output = ()>,
) {
    let mut buffer = vec![0; PIECE_BYTES];
    let mut over = std::pin::pin!(over);
    let mut is_over = false;
    loop {
        let read = tokio::select! {
            // What is there comes first. Cancel-safe: a read that was dropped has taken nothing.
            biased;
            read = source.read(&mut buffer) => read,
            () = &mut over, if !is_over => {
                is_over = true;
                continue;
            }
            () = tokio::time::sleep(DRAIN_TIMEOUT), if is_over => return,
        };
        // The other end of a terminal that nobody has open any more is an error.
        let Ok(read @ 1..) = read else { return };
        window.take(read).await;
        if to.send(message(Bytes::copy_from_slice(&buffer[..read]))).await.is_err() {
            return;
        }
    }
}

/// Writes what has `arrived` to its end, and says what was taken.
///
/// # Errors
/// The writer takes no more.
pub async fn write<T>(
    mut arrived: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    tell: &mpsc::Sender<T>,
    message: impl Fn(u64) -> T,
) -> io::Result<()> {
    let mut buffer = vec![0; PIECE_BYTES];
    let mut untold = 0;
    loop {
        let read = arrived.read(&mut buffer).await?;
        if read == 0 {
            return to.shutdown().await;
        }
        to.write_all(&buffer[..read]).await?;
        to.flush().await?;
        untold += read as u64;
        if untold >= ACK_THRESHOLD_BYTES {
            // If nobody hears it, nothing more will arrive.
            let _ = tell.send(message(std::mem::take(&mut untold))).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use tokio::io::{duplex, repeat};

    use super::*;

    #[derive(Debug)]
    enum FlowMessage {
        Data(Bytes),
        Taken(u64),
    }

    #[tokio::test]
    async fn what_nobody_takes_is_no_more_than_the_window() {
        let (to, mut sent) = mpsc::channel(1_000);
        let window = FlowWindow::default();
        let sending = send(repeat(7), &window, &to, FlowMessage::Data, pending());
        tokio::time::timeout(Duration::from_millis(200), sending).await.expect_err("it waits");
        let mut bytes = 0;
        while let Ok(FlowMessage::Data(piece)) = sent.try_recv() {
            bytes += piece.len();
        }
        assert_eq!(bytes, WINDOW_BYTES);
        window.taken(u64::MAX);
        assert_eq!(window.0.available_permits(), WINDOW_BYTES, "a word too much opens no wider");
    }

    #[tokio::test]
    async fn all_bytes_arrive_in_order_through_a_window_that_is_smaller() {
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
            write(arrived, &mut written, &tell, FlowMessage::Taken).await.expect("written");
            drop(tell);
        };
        let telling = async {
            while let Some(FlowMessage::Taken(bytes)) = told.recv().await {
                window.taken(bytes);
            }
        };
        tokio::join!(sending, moving, writing, telling);
        assert!(written == bytes);
    }

    #[tokio::test]
    async fn what_stays_open_after_the_end_holds_nobody_up() {
        let (mut held, source) = duplex(64);
        held.write_all(b"last words").await.expect("there is room");
        let (to, mut sent) = mpsc::channel(4);
        send(source, &FlowWindow::default(), &to, FlowMessage::Data, async {}).await;
        let Some(FlowMessage::Data(piece)) = sent.recv().await else { panic!("nothing came") };
        assert_eq!(piece, "last words");
        drop(held);
    }
}
