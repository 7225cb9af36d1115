//! A blob service over a real bucket, with faults that affect only presigned requests.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use runyard_blobs::client::DirectRoute;
use runyard_blobs::store::StoreFiles;
use runyard_blobs::{
    BlobService, BlobStore, BlobTraffic, Downloader, RelPath, RemoteStore, TransferError, Uploader,
};
use runyard_harness::{FaultProxy, S3Server};
use runyard_s3::S3Settings;
use runyard_transport::task::spawn;
use runyard_types::Digest;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};

use crate::common::{Faults, contents, noise, serve_with_faults, write};

/// The position in a connection's stream of the byte that is flipped. It is in a large body.
const FLIPPED_BYTE: usize = 500_000;

pub(super) struct BucketService {
    /// Receives the presigned requests, and not the coordinator's.
    pub(super) proxy: FaultProxy,
    /// Number of large presigned transfers in which to flip a byte.
    pub(super) flips: Arc<AtomicUsize>,
    pub(super) faults: Arc<Faults>,
    pub(super) service: BlobService,
    pub(super) traffic: Arc<BlobTraffic>,
    pub(super) route: Arc<DirectRoute>,
    pub(super) remote: RemoteStore,
    _scratch: TempDir,
}

impl BucketService {
    /// Starts a service with a new store below `prefix`.
    pub(super) async fn start(s3: &S3Server, prefix: &str) -> Self {
        let (proxy, flips) = (FaultProxy::start(s3, 1), Arc::<AtomicUsize>::default());
        let faulty = proxy.endpoint().trim_start_matches("http://").parse().expect("an address");
        let front = split_requests(s3.address(), faulty, flips.clone()).await;
        let mut variables = s3.variables();
        variables.insert("AWS_ENDPOINT_URL".into(), format!("http://{front}"));
        let settings = S3Settings::from_variables(|name| variables.get(name).cloned());
        let location = s3.url(prefix).parse().expect("a location");
        let files = StoreFiles::connect(&location, &settings.expect("settings")).expect("a client");
        let scratch = tempfile::tempdir().expect("a directory");
        let store = BlobStore::open_at(files, 1, scratch.path()).expect("opens");
        store.take_over_writing(1).expect("takes over");
        let traffic = Arc::<BlobTraffic>::default();
        let service = BlobService::new(Arc::new(store), Arc::new(|_, _, _, _| Ok(())));
        let service = service.with_traffic_counters(traffic.clone());
        let (faults, remote) = serve_with_faults(service.clone()).await;
        faults.beside.store(true, Ordering::SeqCst);
        let route = Arc::<DirectRoute>::default();
        let remote = remote.with_direct_route(route.clone());
        Self { proxy, flips, faults, service, traffic, route, remote, _scratch: scratch }
    }

    /// Makes the client forget that direct transfers have failed.
    pub(super) fn restart_client(&mut self) {
        self.route = Arc::default();
        self.remote = self.remote.clone().with_direct_route(self.route.clone());
    }

    pub(super) async fn publish(&self, dir: &TempDir) -> Digest {
        let uploader = Uploader::new(self.remote.clone());
        uploader.publish_dir(dir.path(), &RelPath::default()).await.expect("publishes").root
    }

    /// Downloads `root`, and checks that the result is `expected`.
    pub(super) async fn fetch(
        &self,
        root: Digest,
        expected: &TempDir,
    ) -> Result<(), TransferError> {
        let dest = tempfile::tempdir().expect("a directory");
        Downloader::new(self.remote.clone()).fetch(root, dest.path()).await?;
        assert!(contents(dest.path()) == contents(expected.path()), "the files differ");
        Ok(())
    }
}

/// Returns a counter's value, and resets it.
pub(super) fn take(counter: &AtomicU64) -> u64 {
    counter.swap(0, Ordering::SeqCst)
}

/// Returns a directory with one incompressible file of 2 MiB.
pub(super) fn one_file(seed: u64) -> TempDir {
    let dir = tempfile::tempdir().expect("a directory");
    write(dir.path(), "data", noise(seed, 2 << 20));
    dir
}

/// Listens on loopback, and connects a client to `presigned` if its first request has a presigned
/// URL, and to `signed` otherwise.
async fn split_requests(
    signed: SocketAddr,
    presigned: SocketAddr,
    flips: Arc<AtomicUsize>,
) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("binds");
    let address = listener.local_addr().expect("has an address");
    let connect = move |mut client: TcpStream, flips: Arc<AtomicUsize>| async move {
        let mut line = Vec::new();
        while !line.ends_with(b"\n") {
            line.push(client.read_u8().await?);
        }
        let is_presigned = String::from_utf8_lossy(&line).contains("X-Amz-Signature=");
        let mut server = TcpStream::connect(if is_presigned { presigned } else { signed }).await?;
        client.set_nodelay(true)?;
        server.set_nodelay(true)?;
        server.write_all(&line).await?;
        let flips = if is_presigned { flips } else { Arc::default() };
        let ((from_client, to_client), (from_server, to_server)) =
            (client.into_split(), server.into_split());
        tokio::try_join!(copy(from_client, to_server, &flips), copy(from_server, to_client, &flips))
    };
    spawn("test listener", async move {
        while let Ok((client, _)) = listener.accept().await {
            let connection = connect(client, flips.clone());
            // An error closes both connections, which is how the client learns of it.
            spawn("test connection", async move { drop(connection.await) });
        }
    });
    address
}

async fn copy(
    mut from: OwnedReadHalf,
    mut to: OwnedWriteHalf,
    flips: &AtomicUsize,
) -> std::io::Result<()> {
    let (mut buffer, mut position) = (vec![0; 256 << 10], 0);
    loop {
        let length = from.read(&mut buffer).await?;
        if length == 0 {
            return Ok(());
        }
        if (position..position + length).contains(&FLIPPED_BYTE)
            && flips.fetch_update(Ordering::SeqCst, Ordering::SeqCst, |n| n.checked_sub(1)).is_ok()
        {
            buffer[FLIPPED_BYTE - position] ^= 8;
        }
        to.write_all(&buffer[..length]).await?;
        position += length;
    }
}
