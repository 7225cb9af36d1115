//! Tests forwarding workers' ports to the client's machine.

use std::io::{BufRead as _, BufReader, Read as _};
use std::net::{Shutdown, TcpStream};

use runyard_harness::exclusive_host;

use super::*;

const ECHO: &str = r#"version: 1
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
    let port = wait_for("the port", OVER, || {
        let log = cluster.cli(cluster.root(), &["logs", &run, "--no-follow"]);
        let port =
            log.stdout.lines().find_map(|line| line.split_once("port ")?.1.parse::<u16>().ok());
        port.ok_or_else(|| log.to_string())
    });
    let ports = format!("0:{port}");
    let mut forward = cluster.cli_begun(cluster.root(), &["port-forward", &run, &ports]);
    let mut told = String::new();
    let stdout = forward.stdout.take().expect("piped");
    BufReader::new(stdout).read_line(&mut told).expect("a line");
    let here = told.split(' ').next().expect("an address").to_owned();

    let mut to = TcpStream::connect(&here).unwrap_or_else(|error| panic!("{told}: {error}"));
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
