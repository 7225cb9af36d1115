//! What some buckets demand of each request: checksums, payment by the requester, and encryption.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use http::{HeaderMap, HeaderValue};
use md5::{Digest as _, Md5};
use object_store::aws::AmazonS3Builder;

use crate::error::S3Error;

const CHECKSUM: &str = "AWS_CHECKSUM_ALGORITHM";
const REQUEST_PAYER: &str = "AWS_REQUEST_PAYER";
const ENCRYPTION: &str = "AWS_SERVER_SIDE_ENCRYPTION";
const KMS_KEY: &str = "AWS_SSE_KMS_KEY_ID";
const CUSTOMER_KEY: &str = "AWS_SSE_CUSTOMER_KEY_BASE64";
const CUSTOMER_KEY_BYTES: usize = 32;

/// Checked options. Their variables are the names of `object_store`'s options, in upper case.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct BucketOptions {
    checksum: Option<String>,
    pub(crate) requester_pays: bool,
    encryption: Option<String>,
    kms_key: Option<String>,
    /// The key of SSE-C, in Base64.
    pub(crate) customer_key: Option<String>,
}

impl BucketOptions {
    /// Reads the options. A key implies its kind of encryption.
    pub(crate) fn from_variables(get: &impl Fn(&str) -> Option<String>) -> Result<Self, S3Error> {
        let invalid = S3Error::invalid_variable;
        let lowercase = |name| get(name).map(|value| value.to_ascii_lowercase());

        let checksum = lowercase(CHECKSUM);
        if !matches!(checksum.as_deref(), None | Some("sha256" | "crc64nvme")) {
            return Err(invalid(CHECKSUM, "is invalid", "use SHA256 or CRC64NVME"));
        }
        let requester_pays = match lowercase(REQUEST_PAYER).as_deref() {
            None | Some("0" | "false") => false,
            Some("requester" | "1" | "true") => true,
            Some(_) => return Err(invalid(REQUEST_PAYER, "is invalid", "set it to requester")),
        };

        let (kms_key, customer_key) = (get(KMS_KEY), get(CUSTOMER_KEY));
        if kms_key.as_ref().is_some_and(|key| !key.bytes().all(|byte| byte.is_ascii_graphic())) {
            return Err(invalid(KMS_KEY, "has a space or an unusual character", "copy it again"));
        }
        let is_customer_key = |key: &String| {
            BASE64_STANDARD.decode(key).is_ok_and(|bytes| bytes.len() == CUSTOMER_KEY_BYTES)
        };
        if !customer_key.iter().all(is_customer_key) {
            let remedy = "write it as `openssl rand -base64 32` does";
            return Err(invalid(CUSTOMER_KEY, "is not 32 bytes in Base64", remedy));
        }

        let encryption = match (lowercase(ENCRYPTION).as_deref(), &kms_key, &customer_key) {
            (None, None, None) => None,
            (Some("aes256"), None, None) => Some("AES256"),
            (None | Some("aws:kms"), _, None) => Some("aws:kms"),
            (Some("aws:kms:dsse"), _, None) => Some("aws:kms:dsse"),
            (None | Some("sse-c"), None, Some(_)) => Some("sse-c"),
            _ => {
                let remedy = format!(
                    "use AES256 without a key, aws:kms or aws:kms:dsse with or without {KMS_KEY}, \
                     or sse-c with {CUSTOMER_KEY}"
                );
                let fault = "is invalid, or does not fit the keys that are set";
                return Err(S3Error::invalid_variable(ENCRYPTION, fault, &remedy));
            }
        };

        let encryption = encryption.map(str::to_owned);
        Ok(Self { checksum, requester_pays, encryption, kms_key, customer_key })
    }

    /// Returns whether a request by a presigned URL works without further headers. Encryption with
    /// the server's keys does: the coordinator chooses it when it starts the upload.
    pub(crate) fn allow_presigned_urls(&self) -> bool {
        self.checksum.is_none() && !self.requester_pays && self.customer_key.is_none()
    }

    pub(crate) fn configure(&self, builder: AmazonS3Builder) -> AmazonS3Builder {
        let mut builder = builder.with_request_payer(self.requester_pays);
        for (name, value) in [
            (CHECKSUM, &self.checksum),
            (ENCRYPTION, &self.encryption),
            (KMS_KEY, &self.kms_key),
            (CUSTOMER_KEY, &self.customer_key),
        ] {
            if let Some(value) = value {
                let key = name.to_ascii_lowercase().parse().expect("object_store has this option");
                builder = builder.with_config(key, value);
            }
        }
        builder
    }

    /// Adds the headers with which an object under SSE-C can be read.
    pub(crate) fn add_customer_key(&self, headers: &mut HeaderMap) {
        let Some(key) = &self.customer_key else { return };
        let key_bytes = BASE64_STANDARD.decode(key).unwrap_or_default();
        let key_hash = BASE64_STANDARD.encode(Md5::digest(key_bytes));

        for (name, text) in [
            ("x-amz-server-side-encryption-customer-algorithm", "AES256"),
            ("x-amz-server-side-encryption-customer-key", key.as_str()),
            ("x-amz-server-side-encryption-customer-key-md5", key_hash.as_str()),
        ] {
            let mut value = HeaderValue::from_str(text).expect("Base64 is valid in a header");
            value.set_sensitive(true);
            headers.insert(name, value);
        }
    }
}
