//! Baseline: nginx as a keep-alive reverse proxy. nginx also serves as a replica that is never slow.

use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::BenchError;
use crate::serving::free_address;

const READY_TIMEOUT: Duration = Duration::from_secs(30);
/// By default nginx closes a connection after 1,000 requests.
const KEEP_ALIVE: &str = "keepalive_requests 1000000000;";

/// A running proxy with one worker per core; stopped on drop.
#[derive(Debug)]
pub(crate) struct NginxProxy {
    process: Child,
    pub(crate) address: SocketAddr,
}

impl NginxProxy {
    pub(crate) async fn start(nginx: &Path, dir: &Path, replica: &str) -> Result<Self, BenchError> {
        let address = free_address()?;
        let http = format!(
            "upstream replica {{ server {replica}; keepalive 64; {KEEP_ALIVE} }}
            server {{ listen {address} reuseport; location / {{
                proxy_pass http://replica; proxy_http_version 1.1; proxy_set_header Connection '';
            }} }}"
        );
        let script = script(nginx, "worker_processes auto;", &http);
        let process = Command::new("sh")
            .args(["-c", &script])
            .current_dir(dir)
            .stdin(Stdio::null())
            .spawn()?;
        let (mut proxy, give_up) = (Self { process, address }, Instant::now() + READY_TIMEOUT);
        while TcpStream::connect(address).is_err() {
            if proxy.process.try_wait()?.is_some() || Instant::now() > give_up {
                return Err(format!("nginx does not listen on {address}").into());
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        Ok(proxy)
    }
}

impl Drop for NginxProxy {
    fn drop(&mut self) {
        if let (Ok(None), Ok(pid)) = (self.process.try_wait(), i32::try_from(self.process.id())) {
            // Unlike SIGKILL, this also stops the workers.
            let _ = kill(Pid::from_raw(pid), Signal::SIGTERM);
        }
        let _ = self.process.wait();
    }
}

/// Returns the command of a replica that answers every request with a short JSON object.
pub(crate) fn nginx_replica(nginx: &Path) -> String {
    nginx_replica_answering(nginx, r#"{"label":"cat","score":0.93}"#)
}

/// Like [`nginx_replica`], with an answer that has no `'`, `$` or backslash.
pub(crate) fn nginx_replica_answering(nginx: &Path, json: &str) -> String {
    let http = format!(
        "default_type application/json; server {{ listen $HOST:$PORT; return 200 '{json}'; }}"
    );
    script(nginx, "master_process off;", &http)
}

/// Returns a shell script that runs nginx with all its files in the working directory. The absolute
/// path in its arguments lets a cluster find and stop it.
fn script(nginx: &Path, processes: &str, http: &str) -> String {
    let temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
        .map(|module| format!("{module}_temp_path temporary;"))
        .concat();
    format!(
        "cat > nginx.conf <<END
        daemon off; {processes} pid nginx.pid; error_log stderr; events {{}}
        http {{ access_log off; {KEEP_ALIVE} {temporary} {http} }}\nEND
        exec '{}' -e stderr -p \"$PWD\" -c nginx.conf",
        nginx.display()
    )
}
