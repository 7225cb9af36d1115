//! What a client uploads directly counts only once the coordinator has verified it.

use std::time::{Duration, SystemTime};

use super::*;

#[test]
fn damaged_direct_upload_is_never_visible_even_if_the_leader_dies() {
    let pack = pack_of(&[chunk(1, 1_000)]);
    let id = pack.entries[0].id;
    let mut changed = pack.buffers.concat();
    changed[500] ^= 1;
    let other = pack_of(&[chunk(2, 1_000)]).buffers.concat();
    for data in [changed, other, vec![0; 10]] {
        let bucket = TestBucket::new();
        let store = leader(&bucket, 1);
        let begun = store.begin_direct_upload(&project(), pack.id, pack.size).expect("begun");
        let begun = begun.expect("a bucket");
        let etag = bucket.put_presigned(&begun.url, data).expect("sent");
        bucket.on_request(|request| match request.method {
            "DELETE" => BucketFault::Refuse,
            _ => BucketFault::None,
        });
        let adopted = store.adopt_direct_upload(
            &project(),
            pack.id,
            &begun.ticket,
            &etag,
            &UploadOwner::User,
        );
        assert!(matches!(adopted, Err(StoreError::BadPack { source: None, .. })), "{adopted:?}");
        heal(&bucket);

        let next = leader(&bucket, 2);
        assert_eq!(next.find_missing(&project(), &[id]), [id]);
        upload_directly(&bucket, &next, &pack).expect("stored");
        let known = next.existing_project(&project()).expect("the project");
        for (hours, files) in [(23, 3), (25, 2)] {
            known
                .sweep_unpaired(SystemTime::now() + Duration::from_secs(hours * 3600))
                .expect("swept");
            assert_eq!(bucket.files().list(PACKS).expect("listed").len(), files);
        }
        assert_has(&leader(&bucket, 3), &[id]);
    }
}

#[test]
fn adoption_can_be_repeated_and_ends_the_url() {
    let bucket = TestBucket::new();
    let store = leader(&bucket, 1);
    let pack = pack_of(&[chunk(1, 100), chunk(2, 100)]);
    let begun = store.begin_direct_upload(&project(), pack.id, pack.size).expect("begun");
    let begun = begun.expect("a bucket");
    let etag = bucket.put_presigned(&begun.url, pack.buffers.concat()).expect("sent");
    let adopt = |project: &ProjectName| {
        store.adopt_direct_upload(project, pack.id, &begun.ticket, &etag, &UploadOwner::User)
    };
    let other = ProjectName::new("other").expect("a name");
    assert!(matches!(adopt(&other), Err(StoreError::BadPack { .. })));
    bucket.on_request(|_| BucketFault::LoseAnswer);
    assert!(adopt(&project()).expect_err("no answer").is_transient());
    heal(&bucket);
    assert_eq!([adopt(&project()), adopt(&project())].map(|n| n.expect("adopted")), [2, 2]);
    bucket.put_presigned(&begun.url, vec![0; 100]).expect_err("the upload is over");

    let known = store.existing_project(&project()).expect("the project");
    known.delete_pack(known.list_pack_files().expect("listed")[0].name).expect("deleted");
    assert_eq!(bucket.files().list(PACKS).expect("listed"), []);
}
