//! A loopback server that answers like the Hugging Face Hub. Each repository has a `config.json`:
//!
//! * `org/name`, as a model and as a dataset. The server truncates its first download.
//! * `org/short`, whose download is always truncated.
//! * `org/escape`, whose file is named `../x`.
//! * `org/limited`, which also has `late.json`. Its first download meets a short rate limit, and the
//!   second one too long to wait for.
//!
//! `/hello.txt` has the same content, and needs no token.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use serde_json::json;

pub(crate) const COMMIT: &str = "0123456789abcdef0123456789abcdef01234567";
pub(crate) const TOKEN: &str = "token-of-the-mock-hub";
const CONTENT: &str = "hello\n";
/// `git hash-object` of the content.
const BLOB_HASH: &str = "ce013625030ba8dba906f756967f9e9ca394464a";

pub(crate) struct MockHub {
    address: SocketAddr,
    downloads: Arc<AtomicUsize>,
    is_stopped: Arc<AtomicBool>,
}

impl MockHub {
    pub(crate) fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = listener.local_addr().expect("an address");
        let hub = Self { address, downloads: Arc::default(), is_stopped: Arc::default() };
        let (downloads, is_stopped) = (hub.downloads.clone(), hub.is_stopped.clone());
        std::thread::spawn(move || {
            let open = listener.incoming().take_while(|_| !is_stopped.load(Ordering::SeqCst));
            let mut waits = vec![9_999, 1];
            open.flatten().for_each(|stream| answer(&stream, &downloads, &mut waits));
        });
        hub
    }

    pub(crate) fn endpoint(&self) -> String {
        format!("http://{}", self.address)
    }

    /// Returns the number of complete downloads from `org/name`.
    pub(crate) fn downloads(&self) -> usize {
        self.downloads.load(Ordering::SeqCst).saturating_sub(1)
    }
}

impl Drop for MockHub {
    fn drop(&mut self) {
        self.is_stopped.store(true, Ordering::SeqCst);
        // Wakes the thread.
        let _ = TcpStream::connect(self.address);
    }
}

/// `waits` has the seconds of the coming rate limits, the next one last.
fn answer(mut stream: &TcpStream, downloads: &AtomicUsize, waits: &mut Vec<u32>) {
    let lines = BufReader::new(stream).lines().map_while(Result::ok);
    let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
    let target = head.first().and_then(|line| line.split([' ', '?']).nth(1)).unwrap_or_default();
    let has_token = head.iter().any(|line| line.ends_with(&format!("Bearer {TOKEN}")));
    let path = target.strip_prefix("/datasets").unwrap_or(target);
    if path.ends_with("/late.json")
        && let Some(seconds) = waits.pop()
    {
        let head = format!("retry-after: {seconds}\r\ncontent-length: 0\r\nconnection: close");
        let _ = write!(stream, "HTTP/1.1 429 Too Many Requests\r\n{head}\r\n\r\n");
        return;
    }

    let (status, body, is_truncated) = match path.split('/').skip(1).collect::<Vec<_>>()[..] {
        ["hello.txt"] => ("200 OK", CONTENT.to_owned(), false),
        _ if !has_token => ("401 Unauthorized", String::new(), false),
        ["api", _, "org", _, "revision", "v1"] => {
            ("200 OK", json!({ "sha": COMMIT }).to_string(), false)
        }
        ["api", _, "org", repo, "tree", COMMIT] => {
            let paths: &[&str] = match repo {
                "escape" => &["../x"],
                "limited" => &["config.json", "late.json"],
                _ => &["config.json"],
            };
            let files = paths.iter().map(|path| {
                json!({ "type": "file", "path": path, "size": CONTENT.len(), "oid": BLOB_HASH })
            });
            ("200 OK", json!(files.collect::<Vec<_>>()).to_string(), false)
        }
        ["org", "limited", "resolve", COMMIT, _] => ("200 OK", CONTENT.to_owned(), false),
        ["org", repo, "resolve", COMMIT, "config.json"] => {
            let is_truncated = repo == "short" || downloads.fetch_add(1, Ordering::SeqCst) == 0;
            ("200 OK", CONTENT.to_owned(), is_truncated)
        }
        _ => ("404 Not Found", String::new(), false),
    };
    let (length, sent) = (body.len(), if is_truncated { &body[..2] } else { &body });
    let _ = write!(
        stream,
        "HTTP/1.1 {status}\r\ncontent-length: {length}\r\nconnection: close\r\n\r\n{sent}"
    );
}
