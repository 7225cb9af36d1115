//! Presigns uploads of a fixed size (AWS Signature Version 4).
//!
//! `object_store` refuses to sign `Content-Length`. Without it, a URL would accept any body up to
//! S3's limit of 5 GiB.

use std::time::Duration;

use object_store::aws::AwsCredential;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use ring::{digest, hmac};
use url::{Position, Url};

/// The bytes that Signature Version 4 percent-encodes in a query value.
pub(crate) const QUERY_ESCAPES: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
/// The bytes that Signature Version 4 percent-encodes in an object's key.
pub(crate) const KEY_ESCAPES: &AsciiSet = &QUERY_ESCAPES.remove(b'/');

/// What a presigned PUT may do, and for how long.
pub(crate) struct UploadGrant<'a> {
    /// The object's URL, without a query.
    pub(crate) url: Url,
    pub(crate) query: &'a [(&'a str, &'a str)],
    /// A header, in lower case and sorted before `host`, and the value that it must have.
    pub(crate) header: (&'a str, String),
    /// The start of the URL's validity, as in `20130524T000000Z`.
    pub(crate) date: &'a str,
    pub(crate) ttl: Duration,
}

impl UploadGrant<'_> {
    pub(crate) fn sign(self, credential: &AwsCredential, region: &str) -> Url {
        let Self { mut url, query, header: (name, value), date, ttl } = self;
        let scope = format!("{date:.8}/{region}/s3/aws4_request");
        let scoped_key_id = format!("{}/{scope}", credential.key_id);
        let ttl_seconds = ttl.as_secs().to_string();
        let signed_headers = format!("{name};host");

        let mut pairs = query.to_vec();
        pairs.extend([
            ("X-Amz-Algorithm", "AWS4-HMAC-SHA256"),
            ("X-Amz-Credential", &scoped_key_id),
            ("X-Amz-Date", date),
            ("X-Amz-Expires", &ttl_seconds),
            ("X-Amz-SignedHeaders", &signed_headers),
        ]);
        pairs.extend(credential.token.as_deref().map(|token| ("X-Amz-Security-Token", token)));
        pairs.sort_unstable();
        let pairs = pairs
            .iter()
            .map(|(name, value)| format!("{name}={}", utf8_percent_encode(value, QUERY_ESCAPES)));
        let query = pairs.collect::<Vec<_>>().join("&");

        let path = url.path();
        let host = &url[Position::BeforeHost..Position::AfterPort];
        let canonical_request = format!(
            "PUT\n{path}\n{query}\n{name}:{value}\nhost:{host}\n\n{signed_headers}\nUNSIGNED-PAYLOAD"
        );
        let hash = hex::encode(digest::digest(&digest::SHA256, canonical_request.as_bytes()));
        let string_to_sign = format!("AWS4-HMAC-SHA256\n{date}\n{scope}\n{hash}");

        let secret = format!("AWS4{}", credential.secret_key).into_bytes();
        let signature =
            scope.split('/').chain([string_to_sign.as_str()]).fold(secret, |key, part| {
                hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key), part.as_bytes())
                    .as_ref()
                    .to_vec()
            });
        url.set_query(Some(&format!("{query}&X-Amz-Signature={}", hex::encode(signature))));
        url
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use object_store::signer::{HeaderName, Method, SignedUrlOptions, Signer as _};

    use super::*;
    use crate::{S3Settings, connect};

    /// Uses a header that both can sign. Nothing is sent.
    #[tokio::test]
    async fn signature_equals_that_of_object_store() {
        let settings = S3Settings::from_variables(|name| match name {
            "AWS_ACCESS_KEY_ID" | "AWS_SECRET_ACCESS_KEY" | "AWS_SESSION_TOKEN" => {
                Some("a/b+c=".to_owned())
            }
            "AWS_ENDPOINT_URL" => Some("https://store.invalid:9000/s3".to_owned()),
            _ => None,
        });
        let client = connect(&"s3://bucket/a+b".parse().unwrap(), &settings.unwrap()).unwrap();
        let (path, ttl) = (client.path("é.pack"), Duration::from_secs(900));
        let query = [("uploadId", "x+/ =y"), ("partNumber", "1")];
        let options = SignedUrlOptions::new()
            .with_query(query)
            .with_signed_header(HeaderName::from_static("content-md5"), 7.into());
        let expected = client.signed_url_opts(Method::PUT, &path, ttl, &options).await.unwrap();
        let pairs = |url: &Url| url.query_pairs().into_owned().collect::<BTreeMap<_, _>>();

        let url = client.presign_upload(&path, &query, 7, ttl).await.unwrap();
        assert_eq!(url[..Position::AfterPath], expected[..Position::AfterPath]);
        assert_eq!(pairs(&url)["X-Amz-SignedHeaders"], "content-length;host");
        let (url, date) =
            (url[..Position::AfterPath].parse().unwrap(), &pairs(&expected)["X-Amz-Date"]);
        let grant =
            UploadGrant { url, query: &query, header: ("content-md5", "7".into()), date, ttl };
        let credential = client.credentials().get_credential().await.unwrap();
        assert_eq!(pairs(&grant.sign(&credential, "us-east-1")), pairs(&expected));
    }
}
