//! A TCP relay on loopback whose connections share one rate in each direction, like a duplex link.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use runyard_transport::task;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Mutex;
use tokio::task::JoinHandle;
use tokio::time::Instant;

/// The unused time that a direction may make up for, so that late timers do not lower its rate.
const BURST: Duration = Duration::from_millis(50);

/// A running relay. Dropping it closes its port.
pub(crate) struct ThrottledLink {
    pub(crate) address: SocketAddr,
    /// To the target, and from it.
    directions: Arc<[Direction; 2]>,
    acceptor: JoinHandle<()>,
}

struct Direction {
    bytes_per_second: u64,
    busy_until: Mutex<Instant>,
    bytes: AtomicU64,
}

impl ThrottledLink {
    pub(crate) async fn start(target: SocketAddr, bytes_per_second: u64) -> std::io::Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let address = listener.local_addr()?;
        let directions = Arc::new([(); 2].map(|()| Direction {
            bytes_per_second,
            busy_until: Mutex::new(Instant::now()),
            bytes: AtomicU64::new(0),
        }));

        let shared = directions.clone();
        let acceptor = task::spawn("link", async move {
            while let Ok((near, _)) = listener.accept().await {
                drop(task::spawn("relay", relay(near, target, shared.clone())));
            }
        });
        Ok(Self { address, directions, acceptor })
    }

    /// Returns the bytes that went to the target, and those that came from it.
    pub(crate) fn bytes(&self) -> [u64; 2] {
        self.directions.each_ref().map(|direction| direction.bytes.load(Ordering::Relaxed))
    }
}

impl Drop for ThrottledLink {
    fn drop(&mut self) {
        self.acceptor.abort();
    }
}

async fn relay(
    mut near: TcpStream,
    target: SocketAddr,
    directions: Arc<[Direction; 2]>,
) -> std::io::Result<()> {
    let mut far = TcpStream::connect(target).await?;
    near.set_nodelay(true)?;
    far.set_nodelay(true)?;

    let ((from_near, to_near), (from_far, to_far)) = (near.split(), far.split());
    let [up, down] = &*directions;
    tokio::try_join!(up.copy(from_near, to_far), down.copy(from_far, to_near)).map(drop)
}

impl Direction {
    async fn copy(&self, mut from: ReadHalf<'_>, mut to: WriteHalf<'_>) -> std::io::Result<()> {
        let mut buffer = vec![0; 16 << 10];
        loop {
            let length = from.read(&mut buffer).await?;
            if length == 0 {
                return to.shutdown().await;
            }

            let duration = Duration::from_secs_f64(length as f64 / self.bytes_per_second as f64);
            let arrival = {
                let mut busy_until = self.busy_until.lock().await;
                *busy_until = (Instant::now() - BURST).max(*busy_until) + duration;
                *busy_until
            };
            tokio::time::sleep_until(arrival).await;
            self.bytes.fetch_add(length as u64, Ordering::Relaxed);
            to.write_all(&buffer[..length]).await?;
        }
    }
}
