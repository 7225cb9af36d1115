//! Starts MinIO and Garage so that they listen only on loopback and contact no other host.

use std::net::SocketAddr;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use super::client::{ACCESS_KEY, REGION, SECRET_KEY};
use crate::{BackgroundCommand, wait_for};

pub(super) const START_TIMEOUT: Duration = Duration::from_secs(60);

/// Starts MinIO in `dir`, without a bucket.
pub(super) fn start_minio(dir: &Path) -> (BackgroundCommand, SocketAddr) {
    start(dir, "API: http://", |address, _| {
        let mut minio = confined("minio", dir);
        minio.args(["server", "--address", &address.to_string(), "data"]);
        minio.env("MINIO_UPDATE", "off").env("MINIO_BROWSER", "off");
        minio.env("MINIO_ROOT_USER", ACCESS_KEY).env("MINIO_ROOT_PASSWORD", SECRET_KEY);
        minio
    })
}

/// Starts a one-node Garage cluster in `dir`, with a key that owns `bucket`.
pub(super) fn start_garage(dir: &Path, bucket: &str) -> (BackgroundCommand, SocketAddr) {
    // Without `admin` and `s3_web` sections, Garage has no further listener.
    let started = start(dir, "S3 API server listening on", |address, rpc| {
        let config = format!(
            "metadata_dir = \"{0}/meta\"\ndata_dir = \"{0}/data\"\ndb_engine = \"sqlite\"\n\
             replication_factor = 1\ncompression_level = \"none\"\nrpc_bind_addr = \"{rpc}\"\n\
             rpc_public_addr = \"{rpc}\"\nrpc_secret = \"{SECRET_KEY}\"\n\
             [s3_api]\ns3_region = \"{REGION}\"\napi_bind_addr = \"{address}\"\n",
            dir.display()
        );
        fs_err::write(dir.join("garage.toml"), config).expect("the configuration is written");
        let mut garage = confined("garage", dir);
        garage.args(["-c", "garage.toml", "server"]);
        garage
    });
    wait_for("Garage's RPC port", START_TIMEOUT, || try_garage_admin(dir, &["status"]));
    let node = garage_admin(dir, &["node", "id", "-q"]);
    let node = node.split('@').next().unwrap_or_default();
    garage_admin(dir, &["layout", "assign", "-z", "test", "-c", "10G", node]);
    garage_admin(dir, &["layout", "apply", "--version", "1"]);
    garage_admin(dir, &["key", "import", "--yes", ACCESS_KEY, SECRET_KEY]);
    garage_admin(dir, &["bucket", "create", bucket]);
    let allow = ["bucket", "allow", "--read", "--write", "--owner", bucket, "--key", ACCESS_KEY];
    garage_admin(dir, &allow);
    started
}

/// Runs an administrative command against the Garage server in `dir`, and returns its output.
pub(super) fn garage_admin(dir: &Path, args: &[&str]) -> String {
    try_garage_admin(dir, args).unwrap_or_else(|error| panic!("garage {args:?} failed: {error}"))
}

fn try_garage_admin(dir: &Path, args: &[&str]) -> Result<String, String> {
    let mut garage = confined("garage", dir);
    let output = garage.args(["-c", "garage.toml"]).args(args).output().expect("garage starts");
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
}

/// Starts the server that `command` configures for two free addresses, and waits until its log
/// contains `ready`.
fn start(
    dir: &Path,
    ready: &str,
    command: impl Fn(SocketAddr, SocketAddr) -> Command,
) -> (BackgroundCommand, SocketAddr) {
    let path = dir.join("server.log");
    let read_log = || fs_err::read_to_string(&path).unwrap_or_default();

    let [address, spare] = [(); 2].map(|()| crate::free_address());
    let log = fs_err::File::create(&path).expect("a log").into_file();
    let mut command = command(address, spare);
    command.stderr(log.try_clone().expect("a descriptor")).stdout(log);
    let mut process = BackgroundCommand::new(command.spawn().expect("setpriv starts"));
    let is_listening = wait_for("the S3 server to listen", START_TIMEOUT, || {
        match (read_log(), process.try_wait().expect("the server can be waited for")) {
            (_, Some(_)) => Ok(false),
            (log, None) if log.contains(ready) => Ok(true),
            (log, None) => Err(log),
        }
    });
    assert!(is_listening, "the S3 server does not start:\n{}", read_log());
    (process, address)
}

/// Returns a command that inherits no configuration, and that the kernel kills when the calling
/// thread ends.
fn confined(program: &str, dir: &Path) -> Command {
    let mut command = Command::new("setpriv");
    command.args(["--pdeathsig", "KILL", "--", program]);
    command.env_clear().env("PATH", std::env::var_os("PATH").unwrap_or_default());
    command.env("HOME", dir).current_dir(dir).stdin(Stdio::null());
    command
}
