//! A running S3 server with one bucket, and direct access to its objects.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use tempfile::TempDir;

use super::client::{ACCESS_KEY, REGION, SECRET_KEY, send_signed, xml_elements, xml_unescape};
use super::launch::{START_TIMEOUT, garage_admin, start_garage, start_minio};
use crate::{BackgroundCommand, skip_without, wait_for};

/// A MinIO or Garage process on loopback. It is killed on drop, or when the thread that started it
/// ends. All methods panic if the server refuses a request.
#[derive(Debug)]
pub struct S3Server {
    /// Declared first, so that the server has exited when its directory is removed.
    _process: BackgroundCommand,
    address: SocketAddr,
    dir: TempDir,
}

/// An entry of a bucket's listing.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct S3Object {
    pub key: String,
    /// In bytes.
    pub size: u64,
}

impl S3Server {
    /// The bucket that every server starts with.
    pub const BUCKET: &'static str = "runyard";

    /// Starts MinIO. Reports a skip and returns `None` if it is not installed.
    pub fn minio() -> Option<Self> {
        let dir = directory_for("minio")?;
        let (process, address) = start_minio(dir.path());
        let server = Self { _process: process, address, dir };
        wait_for("MinIO to create the bucket", START_TIMEOUT, || server.send("PUT", "", &[], &[]));
        Some(server)
    }

    /// Starts Garage, which ignores conditional writes and has no versioning. Reports a skip and
    /// returns `None` if it is not installed.
    pub fn garage() -> Option<Self> {
        let dir = directory_for("garage")?;
        let (process, address) = start_garage(dir.path(), Self::BUCKET);
        let server = Self { _process: process, address, dir };
        wait_for("Garage to serve the bucket", START_TIMEOUT, || server.send("HEAD", "", &[], &[]));
        Some(server)
    }

    /// Returns the address of the S3 API.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the URL of the S3 API.
    pub fn endpoint(&self) -> String {
        format!("http://{}", self.address)
    }

    /// Returns the `s3://` URL of a key or prefix in the bucket.
    pub fn url(&self, key: &str) -> String {
        format!("s3://{}/{key}", Self::BUCKET)
    }

    /// Returns the `AWS_*` variables with which a client reaches this server.
    pub fn variables(&self) -> BTreeMap<String, String> {
        client_variables(self.address)
    }

    /// Writes an object.
    #[track_caller]
    pub fn put(&self, key: &str, content: impl AsRef<[u8]>) {
        self.send("PUT", key, &[], content.as_ref()).expect("the object is written");
    }

    /// Reads an object, or returns `None` if it does not exist.
    #[track_caller]
    pub fn get(&self, key: &str) -> Option<Vec<u8>> {
        match self.send("GET", key, &[], &[]) {
            Err(error) if error.starts_with("404") => None,
            response => Some(response.expect("the object is read")),
        }
    }

    /// Lists the objects whose keys start with `prefix`, sorted by key.
    #[track_caller]
    pub fn list(&self, prefix: &str) -> Vec<S3Object> {
        let mut objects = Vec::new();
        let mut next: Option<String> = None;
        loop {
            let mut query = vec![("list-type", "2"), ("prefix", prefix)];
            query.splice(..0, next.as_deref().map(|token| ("continuation-token", token)));
            let page = self.send("GET", "", &query, &[]).expect("the bucket is listed");
            let page = String::from_utf8_lossy(&page);
            objects.extend(xml_elements(&page, "Contents").into_iter().map(|entry| S3Object {
                key: xml_unescape(xml_elements(entry, "Key")[0]),
                size: xml_elements(entry, "Size")[0].parse().expect("a size"),
            }));
            next = xml_elements(&page, "NextContinuationToken").pop().map(xml_unescape);
            if next.as_deref().is_none_or(str::is_empty) {
                objects.sort();
                return objects;
            }
        }
    }

    /// Deletes an object.
    #[track_caller]
    pub fn delete(&self, key: &str) {
        self.send("DELETE", key, &[], &[]).expect("the object is deleted");
    }

    /// Inverts the middle byte of an object. The server's own checksums match the new content.
    #[track_caller]
    pub fn corrupt(&self, key: &str) {
        let mut content = self.get(key).expect("the object exists");
        let middle = content.len() / 2;
        content[middle] ^= 0xff;
        self.put(key, content);
    }

    /// Makes the bucket keep every version of its objects. Only MinIO supports this.
    #[track_caller]
    pub fn enable_versioning(&self) {
        let body = "<VersioningConfiguration xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\">\
                    <Status>Enabled</Status></VersioningConfiguration>";
        self.send("PUT", "", &[("versioning", "")], body.as_bytes()).expect("versioning is on");
    }

    /// Limits the bucket's size, or lifts the limit. Only Garage supports this.
    pub fn set_quota(&self, bytes: Option<u64>) {
        let size = bytes.map_or_else(|| "none".to_owned(), |bytes| bytes.to_string());
        garage_admin(self.dir.path(), &["bucket", "set-quotas", Self::BUCKET, "--max-size", &size]);
    }

    /// Returns the body of a successful response. An error starts with the HTTP status, if any.
    fn send(
        &self,
        method: &str,
        key: &str,
        query: &[(&str, &str)],
        body: &[u8],
    ) -> Result<Vec<u8>, String> {
        let separator = if key.is_empty() { "" } else { "/" };
        let path = format!("/{}{separator}{key}", Self::BUCKET);
        let response = send_signed(self.address, method, &path, query, body)
            .map_err(|error| format!("{method} {path}: {error}"))?;
        if response.word(1).starts_with('2') {
            return Ok(response.body);
        }
        let reason = String::from_utf8_lossy(&response.body);
        Err(format!("{} for {method} {path}: {reason}", response.word(1)))
    }
}

/// Returns the `AWS_*` variables for a test server, or a proxy to one, at `address`.
pub(super) fn client_variables(address: SocketAddr) -> BTreeMap<String, String> {
    let endpoint = format!("http://{address}");
    let variables = [
        ("AWS_ACCESS_KEY_ID", ACCESS_KEY),
        ("AWS_SECRET_ACCESS_KEY", SECRET_KEY),
        ("AWS_REGION", REGION),
        ("AWS_ENDPOINT_URL", endpoint.as_str()),
        ("AWS_ALLOW_HTTP", "true"),
    ];
    variables.map(|(name, value)| (name.to_owned(), value.to_owned())).into()
}

fn directory_for(program: &str) -> Option<TempDir> {
    if skip_without(&[program, "setpriv"]) {
        return None;
    }
    Some(tempfile::Builder::new().prefix("runyard-s3-").tempdir().expect("a temporary folder"))
}
