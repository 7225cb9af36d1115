//! Reads and writes whole HTTP/1.1 messages, one per connection.

use std::io::{self, BufRead, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use crate::scaled_timeout;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(120);

/// An HTTP request or response, with its body decoded from any chunked transfer encoding.
#[derive(Debug, Clone)]
pub(super) struct HttpMessage {
    /// The request line or status line.
    pub(super) first_line: String,
    /// Names are in lower case.
    pub(super) headers: Vec<(String, String)>,
    pub(super) body: Vec<u8>,
}

impl HttpMessage {
    /// Reads the first line and the headers.
    pub(super) fn read_head(from: &mut impl BufRead) -> io::Result<Self> {
        let first_line = read_line(from)?;
        let mut headers = Vec::new();
        while let Some((name, value)) = read_line(from)?.split_once(':') {
            headers.push((name.to_ascii_lowercase(), value.trim().to_owned()));
        }
        Ok(Self { first_line, headers, body: Vec::new() })
    }

    /// Reads the body that the headers announce. A chunked body gets a `content-length`.
    pub(super) fn read_body(&mut self, from: &mut impl BufRead) -> io::Result<()> {
        if self.remove_header("transfer-encoding") {
            loop {
                let line = read_line(from)?;
                let size = line.split(';').next().unwrap_or_default();
                let size = usize::from_str_radix(size, 16).map_err(io::Error::other)?;
                self.append(from, size)?;
                read_line(from)?;
                if size == 0 {
                    break;
                }
            }
            self.headers.push(("content-length".into(), self.body.len().to_string()));
            return Ok(());
        }
        let length = self.headers.iter().find(|(name, _)| name == "content-length");
        let length = length.map_or(Ok(0), |(_, value)| value.parse()).map_err(io::Error::other)?;
        self.append(from, length)
    }

    fn append(&mut self, from: &mut impl BufRead, length: usize) -> io::Result<()> {
        match from.take(length as u64).read_to_end(&mut self.body)? == length {
            true => Ok(()),
            false => Err(io::ErrorKind::UnexpectedEof.into()),
        }
    }

    /// Removes a header, and returns whether it was present.
    pub(super) fn remove_header(&mut self, unwanted: &str) -> bool {
        let before = self.headers.len();
        self.headers.retain(|(name, _)| name != unwanted);
        self.headers.len() < before
    }

    /// Returns a word of the first line: a request's method is word 0, and its target or a
    /// response's status is word 1.
    pub(super) fn word(&self, index: usize) -> &str {
        self.first_line.split(' ').nth(index).unwrap_or_default()
    }

    /// Writes the message, and tells the peer that the connection closes afterwards.
    pub(super) fn write(&self, mut to: &TcpStream) -> io::Result<()> {
        let mut head = format!("{}\r\n", self.first_line);
        for (name, value) in self.headers.iter().filter(|(name, _)| name != "connection") {
            head += &format!("{name}: {value}\r\n");
        }
        head += "connection: close\r\n\r\n";
        to.set_nodelay(true)?;
        to.write_all(head.as_bytes())?;
        to.write_all(&self.body)
    }

    /// Sends this request on a new connection and reads the response.
    pub(super) fn exchange(&self, server: SocketAddr) -> io::Result<Self> {
        let stream = TcpStream::connect(server)?;
        stream.set_read_timeout(Some(scaled_timeout(RESPONSE_TIMEOUT)))?;
        // A server may refuse a request and close the connection before it has read the body.
        let sent = self.write(&stream);
        let mut reader = BufReader::new(&stream);
        let mut response =
            Self::read_head(&mut reader).map_err(|error| sent.err().unwrap_or(error))?;
        if self.word(0) != "HEAD" && !matches!(response.word(1), "204" | "304") {
            response.read_body(&mut reader)?;
        }
        Ok(response)
    }
}

fn read_line(from: &mut impl BufRead) -> io::Result<String> {
    let mut line = String::new();
    match from.read_line(&mut line)? {
        0 => Err(io::ErrorKind::UnexpectedEof.into()),
        _ => Ok(line.trim_end().to_owned()),
    }
}
