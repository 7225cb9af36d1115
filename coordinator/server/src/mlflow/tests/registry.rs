//! Tests that MLflow's registry calls act on Runyard's registry, under its rules.

use std::sync::Arc;

use runyard_state::entity::{Alias, Model};
use runyard_types::ProjectName;

use super::TestClient::{Admin, Stage, Token};
use super::*;

fn stored(world: &MlflowFixture, name: &str) -> Option<Arc<Model>> {
    let state = &world.server.ctx.replicated.local_view().state;
    state.model(&ProjectName::default_project(), &name.parse().expect("a name")).cloned()
}

async fn get(world: &MlflowFixture, call: &str) -> Value {
    world.call(Admin, &format!("GET {call}"), Value::Null).await.ok()
}

#[tokio::test]
async fn model_is_registered_once_and_loaded_by_its_alias() {
    let world = MlflowFixture::new().await;
    let create = |name| world.call(Admin, "POST registered-models/create", json!({ "name": name }));
    create("Iris Forest").await.ok();
    create("Iris Forest").await.fails(400, "RESOURCE_ALREADY_EXISTS");
    assert!(create("iris forest").await.is_invalid().contains("'Iris Forest'"));

    let request = world.logged(Stage(TRAIN), "Iris Forest", "first").await;
    for _retry in 0..2 {
        let made =
            world.call(Stage(TRAIN), "POST model-versions/create", request.clone()).await.ok();
        assert_eq!(made["model_version"]["version"], "1");
        assert_eq!(made["model_version"]["source"], request["source"]);
    }
    let model = stored(&world, "iris-forest").expect("it is in Runyard's registry");
    let task = model.version(1).and_then(|version| version.task.as_ref());
    assert_eq!(task.map(ToString::to_string).as_deref(), Some("digits-1/train"));

    let alias = json!({ "name": "Iris Forest", "alias": "Best", "version": "1" });
    world.call(Admin, "POST registered-models/alias", alias).await.ok();
    let found = get(&world, "registered-models/alias?name=Iris+Forest&alias=best").await;
    assert_eq!(found["model_version"]["aliases"], json!(["best"]));
    let uri = get(&world, "model-versions/get-download-uri?name=iris-forest&version=1").await;
    let path = uri["artifact_uri"].as_str().expect("a URI").replace(":/", "/artifacts/");
    assert_eq!(
        world.send(Admin, "GET", &format!("/api/2.0/{path}/MLmodel"), "").await.text,
        "first"
    );

    let filter = "filter=tag.%60mlflow.prompt.is_prompt%60+!%3D+'true'+AND+name+LIKE+'Iris%25'";
    let models = get(&world, &format!("registered-models/search?{filter}")).await;
    assert_eq!(models["registered_models"][0]["latest_versions"][0]["version"], "1");
    let versions = get(&world, &format!("model-versions/search?{filter}")).await;
    assert_eq!(versions["model_versions"][0]["name"], "Iris Forest");

    for source in ["s3://bucket/model", "/etc", "runs:/0/../x", "mlflow-artifacts:/0"] {
        let request = json!({ "name": "Iris Forest", "source": source });
        assert_ne!(world.call(Admin, "POST model-versions/create", request).await.status, 200);
    }
    assert_eq!(stored(&world, "iris-forest").expect("a model").versions.len(), 1);
}

#[tokio::test]
async fn protected_alias_stays_and_a_run_that_may_not_promote_registers_nothing() {
    let world = MlflowFixture::with(|env| {
        env.model();
        let key = (ProjectName::default_project(), "digits".parse().expect("a name"));
        let mut model = Model::clone(env.state.models.get(&key).expect("a model"));
        let alias = Alias {
            version: 1,
            protected: true,
            moves: Vec::new(),
            revision: 1,
            ..Alias::default()
        };
        for name in ["champion", "production"] {
            model.aliases.insert(name.parse().expect("a name"), alias.clone());
        }
        env.state.models.insert_mut(key, Arc::new(model));
    })
    .await;
    let request = world.logged(Admin, "digits", "second").await;
    world.call(Admin, "POST model-versions/create", request).await.ok();
    let before = stored(&world, "digits");

    let change = |alias| json!({ "name": "digits", "alias": alias, "version": "2", "stage": "Production", "key": "a" });
    for call in [
        "POST registered-models/alias",
        "DELETE registered-models/alias",
        "POST model-versions/transition-stage",
    ] {
        assert!(
            world.call(Admin, call, change("Champion")).await.is_denied().contains("protected")
        );
    }
    for call in ["POST registered-models/alias", "POST model-versions/set-tag"] {
        world.call(Stage(FORK), call, change("free")).await.ok();
    }
    // A stage's move of a gate's alias is skipped, so that its script goes on.
    world.call(Stage(FORK), "POST model-versions/transition-stage", change("free")).await.ok();
    world.call(Stage(TRAIN), "POST registered-models/alias", change("champion")).await.ok();

    // Leaving the protected stage fails too, without entering the other one.
    let demote = json!({ "name": "digits", "version": "1", "stage": "Staging" });
    world.call(Admin, "POST model-versions/transition-stage", demote).await.is_denied();
    let request = world.logged(Stage(FORK), "digits", "third").await;
    world.call(Stage(FORK), "POST model-versions/create", request).await.ok();
    let submitter = world.user("sam", Role::Submitter, "default").await;
    for client in [Token(&submitter), Stage(TRAIN)] {
        world.call(client, "POST registered-models/alias", change("free")).await.is_denied();
    }
    assert_eq!(stored(&world, "digits"), before);
}

#[tokio::test]
async fn stages_are_aliases() {
    let world = MlflowFixture::new().await;
    world.call(Admin, "POST registered-models/create", json!({ "name": "m" })).await.ok();
    for text in ["first", "second"] {
        world
            .call(Admin, "POST model-versions/create", world.logged(Admin, "m", text).await)
            .await
            .ok();
    }
    for (version, stage) in [(1, "production"), (2, "Staging"), (2, "Production")] {
        let request = json!({ "name": "m", "version": version, "stage": stage, "archive_existing_versions": true });
        world.call(Admin, "POST model-versions/transition-stage", request).await.ok();
    }
    let model = get(&world, "registered-models/get?name=m").await["registered_model"].take();
    assert_eq!(model["aliases"], json!([{ "alias": "production", "version": "2" }]));
    let stage = |at: usize| &model["latest_versions"][at]["current_stage"];
    assert_eq!([stage(0), stage(1)], ["Production", "Archived"]);
    world.call(Admin, "DELETE registered-models/delete", json!({ "name": "m" })).await.is_invalid();
}

#[tokio::test]
async fn only_the_run_that_may_not_promote_sees_what_it_registers() {
    let world = MlflowFixture::new().await;
    let first = world.register(Stage(FORK), "Iris Forest", "first").await;
    let second = world.register(Stage(FORK), "Iris Forest", "second").await;
    assert!(second.parse::<u64>().ok() > first.parse().ok());
    assert_eq!(world.register(Stage(FORK), "Iris Forest", "second").await, second);

    let change = json!({
        "name": "Iris Forest", "version": second, "alias": "best", "key": "Trained by",
        "value": "ci", "description": "new", "stage": "Staging",
    });
    for call in [
        "POST model-versions/set-tag",
        "PATCH model-versions/update",
        "POST registered-models/set-tag",
        "POST registered-models/alias",
        "POST model-versions/transition-stage",
    ] {
        world.call(Stage(FORK), call, change.clone()).await.ok();
    }

    let by_alias = "registered-models/alias?name=Iris+Forest&alias=best";
    let version = world.get(Stage(FORK), by_alias).await.ok()["model_version"].take();
    assert_eq!(value_of(&version["tags"], "Trained by"), "ci");
    assert_eq!([&version["description"], &version["current_stage"]], ["new", "Staging"]);
    let file = format!(
        "/api/2.0/mlflow-artifacts/artifacts/registered-models/iris-forest/{second}/MLmodel"
    );
    assert_eq!(world.send(Stage(FORK), "GET", &file, "").await.text, "second");

    assert_eq!(stored(&world, "iris-forest"), None);
    for client in [Admin, Stage(TRAIN)] {
        assert_eq!(world.get(client, "registered-models/search").await.ok(), json!({}));
        assert_eq!(world.send(client, "GET", &file, "").await.status, 404);
    }
}

#[tokio::test]
async fn single_file_is_a_source_and_equal_content_keeps_its_first_tags() {
    let world = MlflowFixture::new().await;
    world.call(Admin, "POST registered-models/create", json!({ "name": "m" })).await.ok();
    let mut request = world.logged(Admin, "m", "weights").await;
    request["source"] = format!("{}/MLmodel", request["source"].as_str().expect("a URI")).into();
    for value in ["first", "second"] {
        request["tags"] = json!([{ "key": "by", "value": value }]);
        let made = world.call(Admin, "POST model-versions/create", request.clone()).await.ok();
        assert_eq!(value_of(&made["model_version"]["tags"], "by"), "first");
    }

    let file = "/api/2.0/mlflow-artifacts/artifacts/registered-models/m/1/MLmodel";
    assert_eq!(world.send(Admin, "GET", file, "").await.text, "weights");
}

#[tokio::test]
async fn deleted_version_is_gone_and_one_with_an_alias_stays() {
    let world = MlflowFixture::new().await;
    world.call(Admin, "POST registered-models/create", json!({ "name": "m" })).await.ok();
    for content in ["first", "second", "third"] {
        let request = world.logged(Admin, "m", content).await;
        world.call(Admin, "POST model-versions/create", request).await.ok();
    }
    let alias = json!({ "name": "m", "alias": "best", "version": "3" });
    world.call(Admin, "POST registered-models/alias", alias).await.ok();

    let delete = |version: &str| {
        world.call(
            Admin,
            "DELETE model-versions/delete",
            json!({ "name": "m", "version": version }),
        )
    };
    assert!(delete("3").await.text.contains("the alias `best` points to it"));
    delete("1").await.ok();
    delete("1").await.fails(404, "RESOURCE_DOES_NOT_EXIST");

    let found = get(&world, "model-versions/search").await["model_versions"].take();
    assert_eq!(found.as_array().map(Vec::len), Some(2), "{found}");
    let path = "/api/2.0/mlflow-artifacts/artifacts/registered-models/m/1/MLmodel";
    assert_eq!(world.send(Admin, "GET", path, "").await.status, 404);
}
