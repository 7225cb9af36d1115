//! Tests the requests to a server, which each script starts in its own process.

use super::{Project, assert_refused};

/// Serves `respond(handler, body)`, which returns the status, the content type and the content.
const SERVER: &str = r#"
import email, http.server, os, threading
class Handler(http.server.BaseHTTPRequestHandler):
    def log_message(*_): pass
    def do_POST(self):
        status, kind, content = respond(self, self.rfile.read(int(self.headers.get("Content-Length", 0))))
        self.send_response(status); self.send_header("Content-Type", kind); self.end_headers(); self.wfile.write(content)
    do_GET = do_POST
class Server(http.server.ThreadingHTTPServer): request_queue_size = 64
server = Server(("127.0.0.1", 0), Handler)
threading.Thread(target=server.serve_forever, daemon=True).start()
os.environ["RUNYARD_SERVER_URL"] = f"http://127.0.0.1:{server.server_port}"
"#;

fn numbers(count: usize, keys: &str) -> Project {
    let table = format!("x,y\n{}", (0..count).map(|x| format!("{x},1\n")).collect::<String>());
    Project::new(
        &[("t.csv", &table)],
        &format!("from: t.csv, id: x, label: y, metric: accuracy{keys}"),
    )
}

#[test]
fn as_many_requests_are_in_flight_as_the_setting_says() {
    let script = "
barrier = threading.Barrier(4, timeout=50)
def respond(handler, body): barrier.wait(); return 200, 'text/plain', b'1'
threads = set()
def predict(example): threads.add(threading.get_ident()); assert len(threads) <= 4; return post_json('/', example)
";
    let outcome =
        numbers(12, ", in-flight: 4").run(&format!("{SERVER}{script}")).expect("succeeds");
    assert_eq!(outcome.column("y_pred"), ["1"; 12]);

    let alone = "__import__('threading').current_thread().name";
    assert_eq!(
        numbers(2, "").predict(alone).expect("succeeds").column("y_pred"),
        ["MainThread"; 2]
    );
}

#[test]
fn failed_request_is_tried_once_more_alone() {
    let script = "
import collections, time
tries, active = collections.Counter(), set()
def respond(handler, body):
    tries[body] += 1
    return 500 if body == b'9' or body == b'3' and tries[body] == 1 else 200, 'text/plain', b'1'
def predict(example):
    x = example['x']
    assert tries[b'%d' % x] < 2
    if tries[b'%d' % x] and active: raise SystemExit('the second try is not alone')
    active.add(x)
    try: time.sleep(0.02); return post_json('/', x)
    finally: active.remove(x)
";
    let outcome =
        numbers(16, ", in-flight: 8").run(&format!("{SERVER}{script}")).expect("succeeds");
    let is_retried: Vec<_> = outcome.column("retried").iter().map(|it| it != "0").collect();
    assert_eq!(is_retried, (0..16).map(|x| x == 3).collect::<Vec<_>>());
    assert!(outcome.column("error")[9].contains("POST / returned 500"), "{outcome:?}");
    assert!(
        outcome.log.contains("1 failed, and 1 succeeded only when repeated alone"),
        "{}",
        outcome.log
    );
}

#[test]
fn bursts_of_different_shards_have_different_numbers_unless_one_request_is_in_flight() {
    let script =
        "tried = set()\ndef predict(e):\n  if not tried: tried.add(1); raise OSError\n  return 1";
    let burst = |id: &str, in_flight: u32| {
        let table = format!("x,y\n{id},1\n");
        let keys = format!("from: t.csv, id: x, label: y, in-flight: {in_flight}");
        Project::new(&[("t.csv", &table)], &keys).run(script).expect("succeeds").column("retried")
    };
    assert_ne!(burst("a", 8), burst("b", 8));
    assert_eq!(burst("a", 1), burst("b", 1));
}

#[test]
fn time_of_each_request_leaves_out_its_scoring() {
    let script = "
import time
clock = [0]
time.perf_counter = lambda: clock[0]
def predict(example): clock[0] += example['x']; return 1
def score(example, answer): clock[0] += 9; return {'hit': 1}
";
    let outcome = numbers(3, "").run(script).expect("succeeds");
    assert_eq!(outcome.column("runyard.latency_ms"), ["0", "1000", "2000"]);
}

#[test]
fn each_helper_sends_its_form_and_a_returned_file_is_kept() {
    let script = r#"
def respond(handler, body):
    kind = handler.headers.get("Content-Type", "")
    if handler.path == "/mask": return 200, "application/octet-stream", b"\x89PNG mask"
    if kind.startswith("multipart"):
        parts = email.message_from_bytes(f"Content-Type: {kind}\r\n\r\n".encode() + body).get_payload()
        body = " ".join(f"{it.get_param('name', header='content-disposition')}={it.get_filename()}/{it.get_payload(decode=True)!r}" for it in parts).encode()
    return 200, "text/plain", handler.path.encode() + b" " + body
def predict(example):
    assert post_file("up", example["path"], "image", {"k": 1}) == r"/up k=None/b'1' image=a%22.png/b'\r\n--x'"
    assert post_form("/f", {"a": "b c", "n": None}) == "/f a=b+c&n="
    assert get("/g", {"q": "é"}) == "/g?q=%C3%A9 "
    return post("/mask", b"")
def score(example, answer): return len(answer.read_bytes())
"#;
    let project = Project::new(&[("v/a\".png", "\r\n--x")], "from: v, metric: size");
    let outcome = project.run(&format!("{SERVER}{script}")).expect("succeeds");
    let file = &outcome.column("answer_file")[0];
    assert!(file.starts_with("runyard-examples/") && file.ends_with(".png"), "{file}");
    assert_eq!(outcome.column("size"), ["9"]);
}

#[test]
fn posted_file_has_the_type_of_its_format() {
    let script = r#"
import pathlib, tempfile
def respond(handler, body): return 200, "text/plain", body.split(b"Content-Type: ")[1].split()[0]
def send(name, content=b""):
    with tempfile.TemporaryDirectory() as folder:
        pathlib.Path(folder, name).write_bytes(content)
        return post_file("/", pathlib.Path(folder, name))
def predict(example):
    return " ".join([send("a.HEIC"), send("a.m4a"), send("a.webm", b"\x86\x86A_OPUS"), send("a.webm", b"\x86\x85V_VP9")])
"#;
    let outcome = numbers(1, "").run(&format!("{SERVER}{script}")).expect("succeeds");
    assert_eq!(outcome.column("y_pred"), ["image/heic audio/mp4 audio/webm video/webm"]);
}

#[test]
fn silent_or_unasked_server_fails_the_evaluation() {
    let script = "
import runyard_examples
runyard_examples.TIMEOUT_SECONDS = 0.1
def respond(handler, body): threading.Event().wait()
def predict(example): return post_json('/', example)
";
    assert_refused(
        numbers(50, ", in-flight: 8").run(&format!("{SERVER}{script}")),
        "got no answer within 0.1 s",
    );
    assert_refused(
        numbers(1, "").run(&format!("{SERVER}def predict(example): return 1")),
        "never asked it",
    );
}

#[test]
fn exit_in_any_thread_ends_the_evaluation() {
    let script = "def predict(example): raise SystemExit('fill in the function')";
    assert_eq!(
        numbers(20, ", in-flight: 8").run(script).expect_err("fails").trim(),
        "fill in the function"
    );
}
