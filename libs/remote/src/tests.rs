//! Tests against a scripted server and real S3 servers, all on loopback.

mod bucket;
mod local_copies;
mod web;

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::sync::{Arc, Mutex};

use crate::{RemoteClient, RemoteError, RemoteManifest};

/// A server that answers each request with what a function returns, and closes the connection.
struct ScriptedServer {
    url: String,
    /// Each request's line and headers.
    requests: Arc<Mutex<Vec<String>>>,
}

impl ScriptedServer {
    fn start(mut answer: impl FnMut(&str) -> String + Send + 'static) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let requests = Arc::<Mutex<Vec<String>>>::default();
        let seen = requests.clone();
        std::thread::spawn(move || {
            for mut socket in listener.incoming().flatten() {
                let lines = BufReader::new(&socket).lines().map_while(Result::ok);
                let lines: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
                let request = lines.join("\n");
                let response = answer(&request);
                seen.lock().unwrap().push(request);
                let _ = socket.write_all(response.as_bytes());
            }
        });
        Self { url, requests }
    }

    fn saw(&self, text: &str) -> bool {
        self.requests.lock().unwrap().iter().any(|request| request.contains(text))
    }
}

fn response(status: u16, headers: &[&str], body: &str) -> String {
    let headers: String = headers.iter().map(|header| format!("{header}\r\n")).collect();
    let length = body.len();
    format!(
        "HTTP/1.1 {status} X\r\nconnection: close\r\ncontent-length: {length}\r\n{headers}\r\n{body}"
    )
}

fn client_with(variables: &[(&str, &str)]) -> RemoteClient {
    let variables: BTreeMap<String, String> =
        variables.iter().map(|&(name, value)| (name.into(), value.into())).collect();
    RemoteClient::new(move |name| variables.get(name).cloned())
}

async fn pin(client: &RemoteClient, source: &str) -> Result<RemoteManifest, RemoteError> {
    client.pin(&source.parse().unwrap(), &[]).await
}

/// Fetches a manifest, and returns the content of its files. Checks that no partial file is left.
async fn fetch(
    client: &RemoteClient,
    manifest: &RemoteManifest,
) -> Result<Vec<String>, RemoteError> {
    fn sendable<F: Future + Send>(future: F) -> F {
        future
    }
    let dir = tempfile::tempdir().unwrap();
    let manifest = RemoteManifest::from_bytes(&manifest.to_bytes())?;
    let fetched = sendable(client.fetch(&manifest, &[], dir.path(), |_| {})).await;
    if manifest.files.len() == 1 {
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), usize::from(fetched.is_ok()));
    }
    fetched?;
    let read = |path: &str| std::fs::read_to_string(dir.path().join(path)).unwrap();
    Ok(manifest.files.iter().map(|file| read(&file.path)).collect())
}

#[track_caller]
fn assert_fails<T>(result: Result<T, RemoteError>, words: &str) {
    let error = result.err().expect("an error").to_string();
    assert!(error.contains(words), "{error}");
}

#[tokio::test]
async fn mounted_data_is_copied_only_if_unchanged() {
    let (dir, client) = (tempfile::tempdir().unwrap(), client_with(&[]));
    std::fs::write(dir.path().join("a"), "one").unwrap();
    let manifest = crate::pin_directory(dir.path()).unwrap();
    assert_eq!(fetch(&client, &manifest).await.unwrap(), ["one"]);
    std::fs::write(dir.path().join("a"), "two").unwrap();
    assert_fails(fetch(&client, &manifest).await, "/a has changed");
}
