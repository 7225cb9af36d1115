//! Tests the web UI's embedded files.

use std::io::Read as _;

use super::*;

fn embedded(name: &str) -> &'static [u8] {
    runyard_ui::FILES.iter().find(|(own, _)| *own == name).unwrap_or_else(|| panic!("no {name}")).1
}

/// The script is covered by the UI's lint rules and by Trusted Types.
#[test]
fn a33_web_page_uses_no_html_injection_sinks() {
    let html = String::from_utf8_lossy(embedded("index.html")).to_lowercase();
    for script in html.split("<script").skip(1) {
        let (attributes, rest) = script.split_once('>').expect("a tag");
        assert!(attributes.contains(" src=") && rest.starts_with("</script>"), "an inline script");
    }
    for sink in ["<style", " style=", "javascript:", "//", "<iframe", "<base", "<object"] {
        assert!(!html.contains(sink), "index.html has {sink}");
    }
    for handler in html.split(" on").skip(1) {
        let after_name = handler.trim_start_matches(|c: char| c.is_ascii_alphabetic());
        assert!(!after_name.starts_with('='), "on{handler}");
    }
}

#[tokio::test]
async fn static_files_are_compressed_and_revalidated() {
    let server = TestServer::new().await;
    let get = async |path: &str, name: &str, value: &str| {
        let request = Request::get(path).header("host", HOST).header(name, value);
        let (parts, body) =
            server.send(request.body(Body::empty()).expect("a request")).await.into_parts();
        (parts, body.collect().await.expect("a body").to_bytes())
    };
    for (path, name, content_type) in [
        ("/", "index.html", "text/html; charset=utf-8"),
        ("/page.js", "page.js", "text/javascript; charset=utf-8"),
        ("/page.css", "page.css", "text/css; charset=utf-8"),
        ("/icon.svg", "icon.svg", "image/svg+xml"),
    ] {
        let (plain, body) = get(path, "accept-encoding", "br, gzip;q=0").await;
        assert!(body == embedded(name) && plain.headers["content-type"] == content_type, "{path}");
        let (packed, body) = get(path, "accept-encoding", "br, gzip;q=0.5").await;
        assert_eq!(packed.headers["content-encoding"], "gzip");
        assert_eq!(packed.headers["vary"], "accept-encoding");
        let mut unpacked = Vec::new();
        flate2::read::GzDecoder::new(&body[..]).read_to_end(&mut unpacked).expect("gzip");
        assert!(unpacked == embedded(name), "{path}");
        let tag = packed.headers["etag"].to_str().expect("text");
        assert_eq!(get(path, "if-none-match", &format!("\"old\", {tag}")).await.0.status, 304);
        assert_eq!(get(path, "if-none-match", "\"old\"").await.0.status, 200);
    }
    assert_eq!(server.get("/..%2Fpackage.json").await.status, 404);
}
