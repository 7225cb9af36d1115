//! Tests of collection against a real replicated state.

use runyard_blobs::store::PackName;
use runyard_replication::ProposalError;
use runyard_state::{Command, PackList};
use tonic::Code;

use super::*;
use crate::testing::TestPeer;

const AT_ONCE: CollectOptions = CollectOptions { dry_run: false, grace: Some(Duration::ZERO) };

#[tokio::test]
async fn collection_waits_until_it_is_on_and_spares_what_an_open_guard_has_used() {
    let (server, project) = (TestPeer::new().await, ProjectName::default_project());
    let ctx = &server.ctx;
    let garbage = ctx.store.put_blob(&project, "garbage").expect("written");
    server.propose(Command::turn_collection_off("upgrade".into())).await;
    let refused = collect_now(ctx, &project, AT_ONCE).await.expect_err("it is off");
    assert!(refused.message().contains("cluster finalize"), "{refused}");
    let dry_run = CollectOptions { dry_run: true, ..AT_ONCE };
    collect_now(ctx, &project, dry_run).await.expect("it deletes nothing");
    assert_eq!(ctx.store.find_missing(&project, &[garbage]), []);

    server.propose(Command::turn_collection_on("ann".into())).await;
    let report = collect_now(ctx, &project, CollectOptions::default()).await.expect("collected");
    assert_eq!((report.freed_bytes, report.spared_bytes), (0, 7));
    let pause = ctx.store.pause_collection().await;
    let refused = collect_now(ctx, &project, AT_ONCE).await.expect_err("paused");
    assert_eq!(refused.code(), Code::FailedPrecondition);
    drop(pause);

    let guard = ctx.store.guard_against_collection();
    let checked = ctx.store.put_blob(&project, "about to be a root").expect("written");
    collect_now(ctx, &project, AT_ONCE).await.expect("collected");
    assert_eq!(ctx.store.find_missing(&project, &[garbage, checked]), [garbage]);
    drop(guard);
    collect_now(ctx, &project, AT_ONCE).await.expect("collected");
    assert_eq!(ctx.store.stored_bytes(&project), 0);
    assert!(ctx.replicated.local_view().state.condemned_packs.is_empty());
    let mut metrics = runyard_telemetry::PrometheusEncoder::default();
    ctx.counters.write_families(&mut metrics);
    let metrics = metrics.into_text();
    assert!(metrics.contains(r#"result="succeeded"} 3"#), "{metrics}");
}

#[tokio::test]
async fn new_leader_finishes_deletions_and_earlier_term_cannot_condemn() {
    let (server, project) = (TestPeer::new().await, ProjectName::default_project());
    let ctx = &server.ctx;
    let blob = ctx.store.put_blob(&project, "condemned").expect("written");
    ctx.store.flush_journal(&project).expect("packed");
    let (path, _) = ctx.store.locate_chunk_file(&project, &blob).expect("a pack");
    let name = path.file_stem().and_then(|stem| PackName::parse(stem.to_str()?)).expect("a name");
    let condemn =
        Command::CondemnPacks(PackList { project: project.clone(), packs: vec![name.to_string()] });
    let term = ctx.replicated.raft_status().term;
    let late = ctx.replicated.in_term(term - 1).propose(condemn.clone()).await;
    assert!(matches!(late, Err(ProposalError::Propose(_))), "{late:?}");
    ctx.replicated.in_term(term).propose(condemn).await.expect("committed");

    ctx.store.begin_catching_up(term);
    condemned::finish_deletions(ctx).await;
    let condemned = condemned::by_project(&ctx.replicated.local_view().state);
    assert_eq!(condemned, [(project.clone(), vec![name])], "the takeover still needs the record");
    ctx.store.unindex_condemned_packs(&condemned);
    ctx.store.finish_catching_up(term);
    assert_eq!(ctx.store.find_missing(&project, &[blob]), [blob]);
    condemned::finish_deletions(ctx).await;
    assert!(!path.exists() && ctx.replicated.local_view().state.condemned_packs.is_empty());
}

#[test]
fn project_with_captured_data_is_collected_thoroughly_once_a_day() {
    let thorough_rounds = |has_captures| {
        let thorough = runyard_blobs::store::CollectionMode::Thorough;
        Vec::from_iter(
            (0..50).filter(|round| super::scheduled_mode(*round, has_captures) == thorough),
        )
    };
    assert_eq!(thorough_rounds(true), [0, 24, 48]);
    assert!(thorough_rounds(false).is_empty());
}
