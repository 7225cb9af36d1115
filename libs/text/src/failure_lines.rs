//! Chooses the lines of a log that are shown for a failure, in the CLI, the web UI and pull requests.

/// What a shim puts before each line of a stage's `server:`.
pub const SERVER_PREFIX: &str = "server | ";
/// How many of a log's last lines [`failure_lines`] is given at least, if the log has them.
pub const FAILURE_CONTEXT_LINES_MIN: usize = 150;
/// How many it is given at most. A server may log many requests after the command's error.
pub const FAILURE_CONTEXT_LINES_MAX: usize = 2_000;

/// Returns the command's last `count` lines and as many of its server's, in their order. Either may
/// be the cause, so neither displaces the other. Lines for successful requests are left out.
pub fn failure_lines<T: AsRef<str>>(mut lines: Vec<T>, count: usize) -> Vec<T> {
    let mut seen = [0_usize; 2];
    lines.reverse();
    lines.retain(|line| {
        let line = line.as_ref();
        if matches!(server_request_status(line), Some(200..300)) {
            return false;
        }
        let seen = &mut seen[usize::from(line.starts_with(SERVER_PREFIX))];
        *seen += 1;
        *seen <= count
    });
    lines.reverse();
    lines
}

/// Returns the status if the server wrote `line`, and it has a request line and then a status, as in the
/// Common Log Format, or is BentoML's form of that.
pub fn server_request_status(line: &str) -> Option<u16> {
    let line = line.strip_prefix(SERVER_PREFIX)?;
    // Flask colours the line of a failed request.
    let markers = ["HTTP/1.1\" ", "HTTP/1.0\" ", "HTTP/1.1\u{1b}[0m\" ", ") (status="];
    let (_, rest) = markers.into_iter().find_map(|marker| line.split_once(marker))?;
    rest.split(|c: char| !c.is_ascii_digit()).next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neither_the_command_nor_its_server_displaces_the_error_of_the_other() {
        let success = "server | ::1 - \"POST /predict HTTP/1.1\" 200 OK";
        let failure = "server | ::1 - \"POST /predict HTTP/1.1\" 500";

        let command_raised = [vec!["start", "Traceback", "KeyError"], vec![success; 32]].concat();
        assert_eq!(failure_lines(command_raised, 2), ["Traceback", "KeyError"]);

        let requests_failed = [vec!["KeyError"], vec![failure; 32]].concat();
        assert_eq!(failure_lines(requests_failed, 2), ["KeyError", failure, failure]);

        let server_ended = [vec!["server | out of memory"], vec!["refused"; 32]].concat();
        assert_eq!(failure_lines(server_ended, 1), ["server | out of memory", "refused"]);
    }
}
