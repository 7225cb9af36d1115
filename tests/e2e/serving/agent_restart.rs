//! What a gateway's clients see while its agent is upgraded.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, JoinHandle};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use runyard_harness::{Cluster, scaled_timeout, wait_for, write_script};

use super::fixture::{BINARY, Shop, TIMEOUT, predict};

/// Sends a POST on a connection that is kept alive. Returns whether it may be used again.
fn post(connection: &mut BufReader<TcpStream>) -> bool {
    let request = b"POST /shop/predict HTTP/1.1\r\nhost: localhost\r\ncontent-length: 0\r\n\r\n";
    connection.get_mut().write_all(request).expect("the request is sent");
    let lines = connection.by_ref().lines().map(|line| line.expect("a response"));
    let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
    assert!(head.first().is_some_and(|line| line.contains(" 200")), "{head:?}");

    let length = head.iter().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    connection.read_exact(&mut vec![0; length.expect("a length")]).expect("a body");
    !head.iter().any(|line| line == "connection: close")
}

/// Clients that send one request after another, and repeat none.
struct Load {
    answered: Arc<AtomicU64>,
    stop: Arc<AtomicBool>,
    clients: Vec<JoinHandle<()>>,
}

impl Load {
    fn start(gateway: SocketAddr) -> Self {
        let (answered, stop) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicBool::new(false)));
        let clients = [true, true, false].map(|keeps_alive| {
            let (answered, stop) = (answered.clone(), stop.clone());
            thread::spawn(move || {
                let mut kept = None;
                while !stop.load(Ordering::Relaxed) {
                    let mut connection = kept.take().unwrap_or_else(|| {
                        let stream = TcpStream::connect(gateway).expect("the gateway accepts");
                        stream.set_read_timeout(Some(scaled_timeout(TIMEOUT))).expect("a timeout");
                        BufReader::new(stream)
                    });
                    kept = (post(&mut connection) && keeps_alive).then_some(connection);
                    answered.fetch_add(1, Ordering::Relaxed);
                }
            })
        });
        Self { answered, stop, clients: clients.into() }
    }

    fn wait_for_more_answers(&self) {
        let wanted = self.answered.load(Ordering::Relaxed) + 50;
        wait_for("more answers", TIMEOUT, || {
            assert!(!self.clients.iter().any(JoinHandle::is_finished), "a request has failed");
            let answered = self.answered.load(Ordering::Relaxed);
            if answered >= wanted { Ok(()) } else { Err(answered.to_string()) }
        });
    }

    fn finish(self) {
        self.stop.store(true, Ordering::Relaxed);
        self.clients.into_iter().for_each(|client| client.join().expect("no request has failed"));
    }
}

/// Starts a cluster from a script at `program`, which a test may replace, and deploys `shop`.
fn serving_from(program: &Path) -> Shop {
    write_script(program, &runs_binary_as(program, ""));
    let shop = Shop::on(Cluster::builder(program).agents(1).gateway().start());
    shop.configure(&["run: exec python3 -S server.py"]);
    shop.deploy("one");
    shop.wait_for_mode("one");
    shop
}

/// Returns a script that does `first`, and then becomes the binary under the name `program`.
fn runs_binary_as(program: &Path, first: &str) -> String {
    // The harness passes this flag because agents share the binary, but here only the script is replaced.
    let allow_upgrades =
        "for arg; do shift; [ \"$arg\" = --no-upgrades ] || set -- \"$@\" \"$arg\"; done";
    let name = program.display();
    format!("#!/bin/bash\n{first}\n{allow_upgrades}\nexec -a '{name}' '{BINARY}' \"$@\"\n")
}

fn count_in_log(shop: &Shop, text: &str) -> usize {
    let log = fs_err::read_to_string(shop.cluster.root().join("cluster/logs/node-1.log"));
    log.expect("the agent's log").matches(text).count()
}

#[track_caller]
fn wait_for_log(shop: &Shop, text: &str, count: usize) {
    wait_for(text, TIMEOUT, || match count_in_log(shop, text) {
        found if found >= count => Ok(()),
        found => Err(found.to_string()),
    });
}

/// Sends a request that stays in flight until another releases it.
fn hold_request(shop: &Shop) -> JoinHandle<u16> {
    let gateway = shop.gateway();
    let request = thread::spawn(move || predict(gateway, "hold=1", &[]).0);
    wait_for("the request to be held", TIMEOUT, || match predict(gateway, "", &[]) {
        (_, answer) if answer["held"] == true => Ok(()),
        other => Err(format!("{other:?}")),
    });
    request
}

#[test]
fn upgrade_under_load_fails_no_request_and_serves_while_a_long_one_finishes() {
    let files = tempfile::tempdir().expect("a folder");
    let (program, next) = (files.path().join("runyard"), files.path().join("next"));
    let shop = serving_from(&program);
    write_script(&next, &runs_binary_as(&program, ""));
    let long = hold_request(&shop);
    let load = Load::start(shop.gateway());
    load.wait_for_more_answers();

    let upgrade = ["nodes", "upgrade", "--settle", "1s", "--to", &next.to_string_lossy()];
    let upgrade = shop.cluster.cli_begun(&shop.folder, &upgrade);
    wait_for_log(&shop, "restarting agent", 1);
    load.wait_for_more_answers();
    assert_eq!(count_in_log(&shop, "agent started"), 1);
    assert_eq!(predict(shop.gateway(), "release=1", &[]).0, 200);
    assert_eq!(long.join().expect("an answer"), 200);

    let upgraded = upgrade.wait_with_output();
    assert!(upgraded.status.success(), "{upgraded:?}");
    assert_eq!(count_in_log(&shop, "agent started"), 2);
    load.wait_for_more_answers();
    load.finish();
    shop.stop();
}

#[test]
fn older_binary_gets_a_free_address_and_a_stop_ends_a_pending_restart() {
    let files = tempfile::tempdir().expect("a folder");
    let program = files.path().join("runyard");
    let mut shop = serving_from(&program);
    let agent = Pid::from_raw(shop.cluster.pid("node-1").expect("the agent runs"));

    // Like release 0.5.0, it refuses the flag, and would keep an inherited socket open without using it.
    let older = "[ \"$2\" = --check-socket-handover ] && exit 3; exec 9<&0 </dev/null";
    write_script(&files.path().join("older"), &runs_binary_as(&program, older));
    fs_err::rename(files.path().join("older"), &program).expect("replaced");
    kill(agent, Signal::SIGUSR2).expect("the agent runs");
    wait_for_log(&shop, "agent started", 2);
    shop.wait_for_mode("one");

    let _long = hold_request(&shop);
    kill(agent, Signal::SIGUSR2).expect("the agent runs");
    wait_for_log(&shop, "restarting agent", 2);
    shop.cluster.terminate("node-1");
    assert_eq!(count_in_log(&shop, "agent started"), 2);
    shop.stop();
}
