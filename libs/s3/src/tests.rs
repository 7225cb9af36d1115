use object_store::ObjectStoreExt;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use super::*;

const KEY_ID: &str = "AKIDEXAMPLE123";
const SECRET: &str = "secret-example-456";

/// Returns settings with credentials, in which `more` overrides or adds variables.
fn settings(more: &[(&str, &str)]) -> Result<S3Settings, S3Error> {
    let credentials = [("AWS_ACCESS_KEY_ID", KEY_ID), ("AWS_SECRET_ACCESS_KEY", SECRET)];
    S3Settings::from_variables(|name| {
        assert!(S3Settings::VARIABLES.contains(&name), "{name} is not listed");
        let found = more.iter().chain(&credentials).find(|(known, _)| *known == name);
        found.map(|(_, value)| (*value).to_owned())
    })
}

#[test]
fn locations_are_normalized_or_refused() {
    for (text, shown) in
        [("s3://b", "s3://b"), ("s3://b/", "s3://b"), ("s3://b/x/y/", "s3://b/x/y")]
    {
        assert_eq!(text.parse::<S3Location>().unwrap().to_string(), shown);
    }
    for text in ["b/x", "s3://", "s3://b//", "s3://b/x//y", "s3://b/../c", "s3://me:hunter2@b/x"] {
        let error = text.parse::<S3Location>().unwrap_err().to_string();
        assert!(!error.contains("hunter2"), "{error}");
    }
}

#[test]
fn invalid_variables_are_named() {
    for (name, value) in [
        ("AWS_SECRET_ACCESS_KEY", ""),
        ("AWS_SESSION_TOKEN", "two\nlines"),
        ("AWS_REGION", "example.com/"),
        ("AWS_ENDPOINT_URL", "localhost:9000"),
        ("AWS_ENDPOINT_URL_S3", "http://me:hunter2@localhost"),
        ("RUNYARD_S3_ADDRESSING", "both"),
        ("AWS_CHECKSUM_ALGORITHM", "md5"),
        ("AWS_REQUEST_PAYER", "owner"),
        ("AWS_SERVER_SIDE_ENCRYPTION", "sse-c"),
        ("AWS_SSE_KMS_KEY_ID", "two words"),
        ("AWS_SSE_CUSTOMER_KEY_BASE64", "hunter2="),
    ] {
        let error = settings(&[(name, value)]).unwrap_err();
        assert!(error.cause().starts_with(name) && !error.cause().contains("hunter2"), "{error}");
    }
}

#[test]
fn missing_credentials_select_no_provider() {
    let settings = S3Settings::from_variables(|_| None).unwrap();
    assert!(settings.is_anonymous());
    assert!(settings.require_credentials().is_err());
}

#[test]
fn bucket_goes_into_the_host_only_where_that_works() {
    let url = |more: &[(&str, &str)], bucket| settings(more).unwrap().bucket_url(bucket);
    assert_eq!(url(&[("AWS_REGION", "eu-west-1")], "b"), "https://b.s3.eu-west-1.amazonaws.com");
    assert_eq!(url(&[], "a.b"), "https://s3.us-east-1.amazonaws.com/a.b");
    let endpoint = ("AWS_ENDPOINT_URL", "http://store.example:9000/");
    assert_eq!(url(&[endpoint], "b"), "http://store.example:9000/b");
    let style = ("RUNYARD_S3_ADDRESSING", "virtual");
    assert_eq!(url(&[endpoint, style], "b"), "http://b.store.example:9000");
}

#[test]
fn xml_text_is_unescaped() {
    let document = r#"<R a="1"><KeyCount>2</KeyCount><Key>a&amp;&#x42;&#34;</Key><Key/></R>"#;
    assert_eq!(xml::text(document, "Key").as_deref(), Some("a&B\""));
    assert_eq!(xml::elements(document, "Key").count(), 2);
    assert_eq!(xml::elements(document, "R").count(), 1);
    assert_eq!(xml::text("<Key>a&b</Key>", "Key"), None);
}

/// Reads an object from a server that sends `response` and closes the connection.
async fn read_error(response: String) -> S3Error {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    let settings = settings(&[("AWS_ENDPOINT_URL", &endpoint)]).unwrap().with_retries(0);
    let client = connect(&"s3://b/p".parse().unwrap(), &settings).unwrap();
    assert!(!format!("{client:?} {settings:?}").contains(KEY_ID));
    let serve = async {
        let (mut socket, _) = listener.accept().await.unwrap();
        let mut request = Vec::new();
        while !request.ends_with(b"\r\n\r\n") {
            request.push(socket.read_u8().await.unwrap());
        }
        assert!(request.starts_with(b"GET /b/p/x HTTP/1.1"));
        socket.write_all(response.as_bytes()).await.unwrap();
    };
    let path = client.path("x");
    let ((), result) = tokio::join!(serve, client.get(&path));
    client.explain_error("read", &path, &result.unwrap_err())
}

#[tokio::test]
async fn responses_are_classified_and_never_repeat_credentials() {
    use S3ErrorKind::*;
    for (status, code, message, kind) in [
        (403, "SignatureDoesNotMatch", "", WrongCredentials),
        (403, "AccessDenied", "Forbidden: No such key: AKIDEXAMPLE123", WrongCredentials),
        (403, "AccessDenied", "Access \x1b[2J Denied", AccessDenied),
        (400, "ExpiredToken", "", ExpiredCredentials),
        (404, "NoSuchBucket", "", MissingBucket),
        (400, "InvalidBucketName", "", InvalidBucketName),
        (404, "NoSuchKey", "", NotFound),
        (301, "PermanentRedirect", "", WrongRegion),
        (507, "XMinioStorageFull", "", Full),
        (503, "SlowDown", "", Unavailable),
    ] {
        let body = format!(
            "<Error><Code>{code}</Code><Message>{message}</Message>\
             <SignatureProvided>5ec7e7</SignatureProvided></Error>"
        );
        let head = format!("HTTP/1.1 {status} X\r\ncontent-length: {}\r\n\r\n", body.len());
        let error = read_error(head + &body).await;
        assert_eq!((error.kind(), error.is_transient()), (kind, kind == Unavailable), "{error}");
        let text = error.to_string();
        assert!(text.starts_with("cannot read s3://b/p/x at http://127.0.0.1:"), "{text}");
        assert!([KEY_ID, SECRET, "5ec7e7", "\x1b"].iter().all(|bad| !text.contains(bad)), "{text}");
    }
    assert_eq!(read_error(String::new()).await.kind(), Unreachable);
}

/// Returns the heads of a write, a read and a listing with one more variable, in lower case.
async fn requests_with(variable: (&str, &str)) -> (S3Client, [String; 3]) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    let settings = settings(&[("AWS_ENDPOINT_URL", &endpoint), variable]).unwrap();
    let client = connect(&"s3://b/p".parse().unwrap(), &settings).unwrap();

    let serve = async {
        let mut heads = [const { String::new() }; 3];
        for head in &mut heads {
            let (mut socket, _) = listener.accept().await.unwrap();
            while !head.ends_with("\r\n\r\n") {
                head.push(char::from(socket.read_u8().await.unwrap().to_ascii_lowercase()));
            }
            let response = "HTTP/1.1 200 OK\r\netag: 1\r\nconnection: close\r\n\r\n";
            socket.write_all(response.as_bytes()).await.unwrap();
        }
        heads
    };
    let send = async {
        client.put(&client.path("x"), object_store::PutPayload::new()).await.unwrap();
        for key in ["p/x", ""] {
            client.send(http::Method::GET, key, &[], http::HeaderMap::new()).await.unwrap();
        }
    };
    let (heads, ()) = tokio::join!(serve, send);
    (client, heads)
}

#[tokio::test]
async fn options_reach_the_requests_that_need_them_or_turn_presigned_urls_off() {
    let zeros = format!("{}=", "A".repeat(43));
    for (variable, header, expected, accepts_presigned_urls) in [
        (
            ("AWS_CHECKSUM_ALGORITHM", "SHA256"),
            "x-amz-checksum-sha256: ",
            [true, false, false],
            false,
        ),
        (
            ("AWS_CHECKSUM_ALGORITHM", "CRC64NVME"),
            "checksum-crc64nvme: ",
            [true, false, false],
            false,
        ),
        (("AWS_REQUEST_PAYER", "requester"), "x-amz-request-payer: requester", [true; 3], false),
        (
            ("AWS_SERVER_SIDE_ENCRYPTION", "AES256"),
            "encryption: aes256",
            [true, false, false],
            true,
        ),
        (("AWS_SSE_KMS_KEY_ID", "alias/k"), "kms-key-id: alias/k", [true, false, false], true),
        (
            ("AWS_SSE_CUSTOMER_KEY_BASE64", zeros.as_str()),
            "customer-key-md5: clyps3koasfgi/jorb3ouq==",
            [true, true, false],
            false,
        ),
    ] {
        let (client, heads) = requests_with(variable).await;
        assert_eq!(heads.each_ref().map(|head| head.contains(header)), expected, "{heads:?}");
        assert_eq!(client.accepts_presigned_urls(), accepts_presigned_urls, "{header}");
    }
}

/// Nothing is sent.
#[test]
fn directory_bucket_has_a_zonal_address_and_no_presigned_urls() {
    let bucket = "b--use1-az4--x-s3";
    let aws = settings(&[]).unwrap();
    let expected = format!("https://{bucket}.s3express-use1-az4.us-east-1.amazonaws.com");
    assert_eq!(aws.bucket_url(bucket), expected);
    let client = connect(&format!("s3://{bucket}").parse().unwrap(), &aws).unwrap();
    assert!(!client.accepts_presigned_urls());

    let other_server = settings(&[("AWS_ENDPOINT_URL", "http://localhost:9000")]).unwrap();
    assert_eq!(other_server.express_zone(bucket), None);
}
