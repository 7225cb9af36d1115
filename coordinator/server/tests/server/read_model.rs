//! F10: a corrupt read model is rebuilt without blocking requests.

use runyard_proto::v1::{ListRunsRequest, SubmitRequest};

use crate::common::Group;

#[tokio::test(flavor = "multi_thread")]
async fn f10_coordinator_with_corrupt_read_model_still_accepts_and_lists_runs() {
    let group = Group::start_after(|dir| {
        let model = dir.join("read-model");
        std::fs::create_dir(&model).expect("made");
        std::fs::write(model.join("conf"), "what sled keeps there has a checksum")
            .expect("written");
    })
    .await;
    let submission = SubmitRequest {
        idempotency_key: ulid::Ulid::generate().to_string(),
        pipeline: "version: 3\nname: one\nstages:\n  a: { run: 'true' }\n".into(),
        ..SubmitRequest::default()
    };
    group.runs(&group.admin).submit(submission).await.expect("submitted");
    let request = ListRunsRequest { all: true, ..ListRunsRequest::default() };
    let list = group.runs(&group.admin).list(request).await.expect("a list").into_inner();
    assert_eq!(list.items.iter().map(|run| run.name.as_str()).collect::<Vec<_>>(), ["one-1"]);
    let files = std::fs::read_dir(group.dir()).expect("its folder").flatten();
    let aside = files.filter(|file| file.file_name().to_string_lossy().contains(".broken-"));
    assert_eq!(aside.count(), 1, "it was made anew");
    group.stop().await;
}
