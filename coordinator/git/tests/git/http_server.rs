//! Serves repositories through `git http-backend`, with a minimal LFS API, and records requests.
//!
//! Below `/to/PORT/` it redirects to that port, `/echo` repeats the credential in an error, and
//! `/hang` never answers. As on GitLab, a repository's URL without `.git` redirects to the full one.

use std::io::{Seek as _, Write as _};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use axum::extract::{Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderName, StatusCode};
use axum::response::{IntoResponse as _, Response};
use base64::Engine as _;
use serde_json::{Value, json};

use crate::fixture::{TestDir, clean_command};

pub(crate) struct HttpServer {
    pub(crate) port: u16,
    root: PathBuf,
    password: Option<&'static str>,
    /// The path and the Authorization header of each request.
    requests: Mutex<Vec<(String, Option<String>)>>,
}

impl HttpServer {
    /// Serves the repositories of `dir` until the test's runtime ends.
    pub(crate) async fn start(dir: &TestDir, password: Option<&'static str>) -> Arc<Self> {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("binds");
        let port = listener.local_addr().expect("an address").port();
        let root = dir.path("repos");
        let server = Arc::new(Self { port, root, password, requests: Mutex::default() });
        let router = axum::Router::new().fallback(handle).with_state(server.clone());
        runyard_transport::task::spawn("git-server", axum::serve(listener, router).into_future());
        server
    }

    pub(crate) fn url(&self, path: &str) -> String {
        format!("http://127.0.0.1:{}/{path}", self.port)
    }

    pub(crate) fn count(&self, path_part: &str) -> usize {
        self.requests.lock().expect("locks").iter().filter(|r| r.0.contains(path_part)).count()
    }

    #[track_caller]
    pub(crate) fn assert_used_without_credential(&self) {
        let requests = self.requests.lock().expect("locks");
        assert!(!requests.is_empty() && requests.iter().all(|r| r.1.is_none()), "{requests:?}");
    }

    fn lfs_object(&self, repo: &str, oid: &str) -> PathBuf {
        self.root.join(format!(".{repo}/.git/lfs/objects/{}/{}/{oid}", &oid[..2], &oid[2..4]))
    }

    /// Answers like Gitea, which repeats the Authorization header in each action. A file `storage`
    /// in the repository's `.git` holds the port for downloads, which then get no header.
    fn lfs_batch(&self, repo: &str, body: &[u8], authorization: Option<&str>) -> Response {
        let storage = fs_err::read_to_string(self.root.join(format!(".{repo}/.git/storage"))).ok();
        let header = match authorization.filter(|_| storage.is_none()) {
            Some(value) => json!({ "Authorization": value }),
            None => json!({}),
        };
        let port = storage.unwrap_or_else(|| self.port.to_string());
        let mut batch: Value = serde_json::from_slice(body).expect("JSON");
        for object in batch["objects"].as_array_mut().expect("a list") {
            let oid = object["oid"].as_str().expect("an ID").to_owned();
            if self.lfs_object(repo, &oid).exists() {
                let href = format!("http://127.0.0.1:{port}{repo}/info/lfs/objects/{oid}");
                object["actions"] = json!({ "download": { "href": href, "header": header } });
            } else {
                object["error"] = json!({ "code": 404, "message": "Not Found" });
            }
        }
        let body = json!({ "objects": batch["objects"] }).to_string();
        ([("content-type", "application/vnd.git-lfs+json")], body).into_response()
    }

    fn run_backend(&self, request: &Parts, body: &[u8]) -> Response {
        let header = |name| request.headers.get(name).and_then(|v| v.to_str().ok()).unwrap_or("");
        let mut stdin = tempfile::tempfile().expect("a file");
        stdin.write_all(body).and_then(|()| stdin.rewind()).expect("writes");
        let output = clean_command("git")
            .arg("http-backend")
            .env("GIT_PROJECT_ROOT", &self.root)
            .env("GIT_HTTP_EXPORT_ALL", "1")
            .env("PATH_INFO", request.uri.path())
            .env("QUERY_STRING", request.uri.query().unwrap_or(""))
            .env("REQUEST_METHOD", request.method.as_str())
            .env("CONTENT_TYPE", header("content-type"))
            .env("HTTP_CONTENT_ENCODING", header("content-encoding"))
            .env("GIT_PROTOCOL", header("git-protocol"))
            .stdin(stdin)
            .output()
            .expect("git starts")
            .stdout;
        let end = output.windows(4).position(|bytes| bytes == b"\r\n\r\n").expect("has headers");
        let mut response = output[end + 4..].to_vec().into_response();
        for line in String::from_utf8_lossy(&output[..end]).lines() {
            match line.split_once(": ").expect("a header") {
                ("Status", status) => *response.status_mut() = status[..3].parse().expect("a code"),
                (name, value) => {
                    let name: HeaderName = name.parse().expect("a name");
                    response.headers_mut().insert(name, value.parse().expect("a value"));
                }
            }
        }
        response
    }
}

async fn handle(State(server): State<Arc<HttpServer>>, request: Request) -> Response {
    let (request, body) = request.into_parts();
    let body = axum::body::to_bytes(body, usize::MAX).await.expect("a body");
    let (path, query) = (request.uri.path().to_owned(), request.uri.query().unwrap_or(""));
    let header = request.headers.get("authorization").and_then(|value| value.to_str().ok());
    server.requests.lock().expect("locks").push((path.clone(), header.map(Into::into)));
    let encoded = header.and_then(|value| value.strip_prefix("Basic ")).unwrap_or("");
    let login = base64::engine::general_purpose::STANDARD.decode(encoded).expect("base64");
    let login = String::from_utf8_lossy(&login);
    let password = login.split_once(':').filter(|(user, _)| !user.is_empty()).map(|login| login.1);
    let redirect = |url| (StatusCode::TEMPORARY_REDIRECT, [("location", url)]).into_response();
    if request.headers.get_all("authorization").iter().count() > 1 {
        StatusCode::BAD_REQUEST.into_response()
    } else if let Some((port, rest)) = path.strip_prefix("/to/").and_then(|p| p.split_once('/')) {
        redirect(format!("http://127.0.0.1:{port}/{rest}?{query}"))
    } else if path.starts_with("/echo") {
        let text = format!("got {encoded} {login}\n{}", "long ".repeat(2000));
        (StatusCode::FORBIDDEN, text).into_response()
    } else if path.starts_with("/hang") {
        std::future::pending().await
    } else if !path.contains(".git/") {
        redirect(format!("{}?{query}", path.replace("/info/", ".git/info/")))
    } else if server.password.is_some() && password != server.password {
        (StatusCode::UNAUTHORIZED, [("www-authenticate", "Basic realm=\"git\"")]).into_response()
    } else if let Some((repo, oid)) = path.split_once("/info/lfs/objects/") {
        match oid {
            "batch" => server.lfs_batch(repo, &body, header),
            _ => fs_err::read(server.lfs_object(repo, oid)).expect("reads").into_response(),
        }
    } else {
        let backend = move || server.run_backend(&request, &body);
        tokio::task::spawn_blocking(backend).await.expect("runs")
    }
}
