//! A URL allows no more than the request through the coordinator that it replaces.

use bytes::Bytes;
use reqwest::header::{ETAG, RANGE};
use reqwest::{Method, RequestBuilder};
use runyard_blobs::Chunk;
use runyard_blobs::pack::PackBuilder;
use runyard_harness::S3Server;
use runyard_proto::v1::blobs_server::Blobs as _;
use runyard_proto::v1::*;
use runyard_s3::HttpClients;
use runyard_transport::{ClientIdentity, ConnectInfo};
use tonic::Request;

use super::fixture::BucketService;
use crate::common::{noise, project};

fn request(method: Method, url: &str) -> RequestBuilder {
    let url = url.parse().expect("a URL");
    HttpClients::default().client(&url, 0).expect("a client").request(method, url)
}

async fn is_refused(request: RequestBuilder) -> bool {
    request.send().await.expect("an answer").status().is_client_error()
}

fn presign_request(project: &str, chunk: &Chunk) -> Request<PresignChunksRequest> {
    let chunks = vec![Bytes::copy_from_slice(chunk.id.as_bytes())];
    Request::new(PresignChunksRequest { project: project.to_owned(), chunks })
}

/// Stores three chunks in one pack, and returns the middle one.
async fn store_neighbours(served: &BucketService) -> Chunk {
    let chunks: Vec<Bytes> = (0..3).map(|seed| noise(seed, 1_000).into()).collect();
    let middle = Chunk::new(chunks[1].clone());
    let put = PutChunksRequest { project: project().to_string(), chunks };
    served.service.put_chunks(Request::new(put)).await.expect("stored");
    middle
}

pub(super) async fn download_url_reads_only_the_named_chunks(s3: &S3Server) {
    let served = BucketService::start(s3, "download").await;
    let chunk = store_neighbours(&served).await;
    let presign = async |project: &str| {
        let answer = served.service.presign_chunks(presign_request(project, &chunk)).await;
        answer.expect("an answer").into_inner().windows
    };
    assert_eq!(presign("other").await, []);
    let PresignedRange { url, start, end } =
        presign(project().as_str()).await.remove(0).ranges.remove(0);
    let ranged = |method, url: &str, start: u64, end: u64| {
        request(method, url).header(RANGE, format!("bytes={start}-{}", end - 1))
    };
    let answer = ranged(Method::GET, &url, start, end).send().await.expect("an answer");
    assert_eq!(answer.bytes().await.expect("a body"), chunk.data);

    assert!(is_refused(request(Method::GET, &url)).await);
    assert!(is_refused(ranged(Method::GET, &url, start - 1, end)).await);
    assert!(is_refused(ranged(Method::GET, &url, start, end + 1)).await);
    assert!(is_refused(ranged(Method::DELETE, &url, start, end)).await);
    assert!(
        is_refused(ranged(Method::GET, &url.replace("/default/", "/other/"), start, end)).await
    );
}

pub(super) async fn upload_url_cannot_change_a_verified_pack(s3: &S3Server) {
    let served = BucketService::start(s3, "upload").await;
    let (chunk, mut builder) =
        (Chunk::new(noise(1, 1_000).into()), PackBuilder::new().expect("memory"));
    builder.push(&chunk);
    let pack = builder.finish();
    let (project, id) = (project().to_string(), Bytes::copy_from_slice(pack.id.as_bytes()));
    let begin = BeginDirectUploadRequest {
        project: project.clone(),
        pack: id.clone(),
        size_bytes: pack.size,
    };
    let begun = served.service.begin_direct_upload(Request::new(begin)).await;
    let BeginDirectUploadResponse { url, ticket } = begun.expect("begun").into_inner();
    let put = |data: Vec<u8>| request(Method::PUT, &url).body(data);
    assert!(is_refused(put(vec![0; pack.size as usize + 1])).await);
    let sent = put(pack.buffers.concat()).send().await.expect("an answer");
    let etag = sent.headers()[ETAG].to_str().expect("text").to_owned();
    assert_eq!(served.remote.find_missing(&[chunk.id]).await.expect("an answer"), [chunk.id]);

    let finish = FinishDirectUploadRequest { project, pack: id, ticket, etag };
    served.service.finish_direct_upload(Request::new(finish)).await.expect("verified");
    assert!(is_refused(put(vec![0; pack.size as usize])).await);
    assert_eq!(served.remote.get_blob(&chunk.id).await.expect("stored"), chunk.data);
}

pub(super) async fn loopback_urls_are_not_given_to_other_machines(s3: &S3Server) {
    fn from<T>(address: &str, mut request: Request<T>) -> Request<T> {
        let (peer_addr, identity) =
            (address.parse().expect("an address"), ClientIdentity::Anonymous);
        request.extensions_mut().insert(ConnectInfo { peer_addr, identity, not_after_ms: None });
        request
    }
    let served = BucketService::start(s3, "loopback").await;
    let chunk = store_neighbours(&served).await;
    for (address, is_offered) in [("[::ffff:127.0.0.1]:1", true), ("192.0.2.1:1", false)] {
        let presign = from(address, presign_request(project().as_str(), &chunk));
        let presigned = served.service.presign_chunks(presign).await.expect("an answer");
        let begin = BeginDirectUploadRequest {
            project: project().to_string(),
            pack: vec![0; 32].into(),
            size_bytes: 100,
        };
        let begun = served.service.begin_direct_upload(from(address, Request::new(begin))).await;
        let has_urls = [
            !presigned.get_ref().windows.is_empty(),
            !begun.expect("an answer").get_ref().url.is_empty(),
        ];
        assert_eq!(has_urls, [is_offered; 2], "{address}");
    }
}
