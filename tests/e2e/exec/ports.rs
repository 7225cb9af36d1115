//! Tests forwarding workers' ports to the client's machine.

use std::io::{BufRead as _, BufReader, Read as _};
use std::net::{Shutdown, TcpListener, TcpStream};

use runyard_harness::{BackgroundCommand, exclusive_host};

use super::*;

const ECHO: &str = r#"version: 3
name: echo
defaults: { resources: { cpu: 0.5 }, cache: false, retry: 0 }
stages:
  serve:
    run: |
      exec python3 -u -c '
      import socket, threading
      def echo(one):
          with one:
              while part := one.recv(65536):
                  one.sendall(part)
      at = socket.create_server(("127.0.0.1", 0))
      print("port", at.getsockname()[1])
      while True:
          threading.Thread(target=echo, args=(at.accept()[0],)).start()
      '
"#;
const BYTES: usize = 100 << 20;

/// Returns the byte at offset `at` of a pattern that does not repeat at buffer boundaries.
fn byte(at: usize) -> u8 {
    (at / 251) as u8 ^ at as u8
}

/// Returns the port on which a run of `ECHO` listens.
fn echo_port(cluster: &Cluster, run: &str) -> u16 {
    wait_for("the port", OVER, || {
        let log = cluster.cli(cluster.root(), &["logs", run, "--no-follow"]);
        let port =
            log.stdout.lines().find_map(|line| line.split_once("port ")?.1.parse::<u16>().ok());
        port.ok_or_else(|| log.to_string())
    })
}

/// Starts to forward a port of the run, and returns the local address too.
pub(super) fn forward(cluster: &Cluster, run: &str, port: u16) -> (BackgroundCommand, String) {
    let ports = format!("0:{port}");
    let mut forward = cluster.cli_begun(cluster.root(), &["port-forward", run, &ports]);
    let mut line = String::new();
    BufReader::new(forward.stdout.take().expect("piped")).read_line(&mut line).expect("a line");
    (forward, line.split(' ').next().expect("an address").to_owned())
}

#[test]
fn forward_refuses_another_runs_server_and_warns_of_a_service_of_the_host() {
    let (cluster, first) = running(ECHO);
    let second = begin(&cluster, ECHO);
    let (first_port, second_port) = (echo_port(&cluster, &first), echo_port(&cluster, &second));
    // Connects through a forward to the second run, and returns the command's first message.
    let connect = |port: u16| {
        let (mut forward, address) = forward(&cluster, &second, port);
        let stream = TcpStream::connect(address).expect("connected");
        let mut message = String::new();
        let mut stderr = BufReader::new(forward.stderr.take().expect("piped"));
        stderr.read_line(&mut message).expect("a line");
        (forward, stream, message)
    };

    let (_forward, mut stream, message) = connect(first_port);
    assert!(message.contains("belongs to another worker"), "{message}");
    assert!(message.contains(&format!("listens on port {second_port}")), "{message}");
    assert_eq!(stream.read(&mut [0]).ok(), Some(0));

    let service = TcpListener::bind("127.0.0.1:0").expect("bound");
    let (_forward, mut stream, message) = connect(service.local_addr().expect("bound").port());
    assert!(message.contains("is a service of the host"), "{message}");
    service.accept().expect("connected").0.write_all(b"hello").expect("written");
    let mut greeting = String::new();
    stream.read_to_string(&mut greeting).expect("read");
    assert_eq!(greeting, "hello");
}

#[test]
fn forwarded_port_echoes_a_few_megabytes() {
    echo_through_forwarded_port(4 << 20);
}

#[test]
#[ignore = "long: forwards 100 MiB each way"]
fn forwarded_port_echoes_a_large_stream_intact() {
    let _host = exclusive_host();
    echo_through_forwarded_port(BYTES);
}

/// Sends `length` bytes through a forwarded port and compares the echo.
fn echo_through_forwarded_port(length: usize) {
    let (cluster, run) = running(ECHO);
    let (forward, here) = forward(&cluster, &run, echo_port(&cluster, &run));

    let mut to = TcpStream::connect(&here).unwrap_or_else(|error| panic!("{here}: {error}"));
    let mut from = to.try_clone().expect("a descriptor");
    let writing = std::thread::spawn(move || {
        let bytes: Vec<u8> = (0..length).map(byte).collect();
        to.write_all(&bytes).expect("it is taken");
        to.shutdown(Shutdown::Write).expect("it ends");
    });
    // A second connection is not blocked by the first.
    let mut small = TcpStream::connect(&here).expect("connected");
    small.write_all(b"ping").expect("it is taken");
    let mut pong = [0; 4];
    small.read_exact(&mut pong).expect("it comes back");
    assert_eq!(&pong, b"ping");

    let (mut at, mut buffer) = (0, vec![0; 1 << 20]);
    loop {
        let read = from.read(&mut buffer).expect("it comes back");
        if read == 0 {
            break;
        }
        let wrong = buffer[..read].iter().enumerate().find(|(n, seen)| **seen != byte(at + n));
        assert_eq!(wrong, None, "after {at} bytes");
        at += read;
    }
    assert_eq!(at, length);
    writing.join().expect("no panic");

    // When the worker ends, port forwarding stops and reports why.
    cluster.cli(cluster.root(), &["cancel", &run]).exits(0);
    let ended = forward.wait_with_output();
    let said = String::from_utf8_lossy(&ended.stderr);
    assert_eq!(ended.status.code(), Some(1), "{said}");
    assert!(said.contains("echo-1/serve.1:0 has exited"), "{said}");
}
