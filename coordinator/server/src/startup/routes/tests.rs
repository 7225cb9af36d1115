//! Tests every row of the RPC policy table through the real router, with and without the required
//! role.

mod audit;
mod non_users;
mod revocation;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use axum::Router;
use axum::body::Body;
use axum::http::{Request, Response};
use prost_reflect::{
    DescriptorPool, DynamicMessage, Kind, MethodDescriptor, ReflectMessage as _, Value,
};
use runyard_requests::rpc_policy::{
    AuditField, CallerKind, ROUTES, RPCS, RequiredRole, RoleScope, RpcPolicy,
};
use runyard_state::entity::Role;
use runyard_state::{Command, Grant, IssueToken, SetUser};
use runyard_transport::ConnectInfo;
use runyard_transport::token::UserToken;
use tokio::sync::Mutex;
use tonic::{Code, Status};
use tower::ServiceExt as _;

use crate::startup::routes;
use crate::testing::{HOST, TestServer};
use crate::web;

const OWN: &str = "vision";
const OTHER: &str = "speech";

static DESCRIPTORS: LazyLock<DescriptorPool> =
    LazyLock::new(|| DescriptorPool::decode(runyard_proto::descriptor_set()).expect("descriptors"));

fn method(rule: &RpcPolicy) -> MethodDescriptor {
    let (service, name) = rule.path[1..].split_once('/').expect("a path of gRPC");
    let service = DESCRIPTORS.get_service_by_name(service).expect("a service");
    let found = service.methods().find(|method| method.name() == name);
    found.unwrap_or_else(|| panic!("{} is no method", rule.path))
}

#[tokio::test]
async fn a21_access_rules_map_one_to_one_to_rpcs_and_routes() {
    let methods: BTreeSet<String> = DESCRIPTORS
        .services()
        .flat_map(|service| service.methods().collect::<Vec<_>>())
        .map(|method| format!("/{}/{}", method.parent_service().full_name(), method.name()))
        .collect();
    let rows: BTreeSet<String> = RPCS.iter().map(|rule| rule.path.to_owned()).collect();
    assert_eq!(rows.len(), RPCS.len(), "one row each");
    assert_eq!(methods, rows);
    let server = TestServer::new().await;
    let routes: BTreeSet<&str> =
        web::routes(&server.ctx, Router::new()).iter().map(|route| route.path).collect();
    let rows: BTreeSet<&str> = ROUTES.iter().map(|rule| rule.path).collect();
    assert_eq!(rows.len(), ROUTES.len(), "one row each");
    assert_eq!(routes, rows);
}

/// The middleware reads these fields by number.
#[test]
fn a21_access_rule_field_numbers_match_proto_definitions() {
    for rule in RPCS {
        let input = method(rule).input();
        let (CallerKind::Users(need) | CallerKind::UsersAndAgents(need)) = rule.callers else {
            continue;
        };
        for need in
            [Some(need), rule.conditional_role.map(|also| also.required)].into_iter().flatten()
        {
            let number = match need.scope {
                RoleScope::Project => 1,
                RoleScope::ProjectOrAll(number) => number,
                RoleScope::AllProjects | RoleScope::AnyProject => continue,
            };
            let field = input.get_field(number).expect("a field");
            assert_eq!((field.name(), field.kind()), ("project", Kind::String), "{}", rule.path);
            assert!(!field.is_list());
        }
        if rule.subject_field > 0 {
            let field = input.get_field(rule.subject_field).expect("a field");
            assert_eq!((field.kind(), field.is_list()), (Kind::String, false), "{}", rule.path);
        }
        for tell in rule.audit_fields {
            let (number, is_it): (u32, fn(Kind) -> bool) = match *tell {
                AuditField::Text(number, _) => (number, |kind| kind == Kind::String),
                AuditField::Number(number, _) => {
                    (number, |kind| matches!(kind, Kind::Uint32 | Kind::Uint64))
                }
                AuditField::Flag(number, _) => (number, |kind| kind == Kind::Bool),
                AuditField::Either(number, ..) => {
                    (number, |kind| matches!(kind, Kind::Bool | Kind::Message(_)))
                }
            };
            let field = input.get_field(number).expect("a field");
            assert!(is_it(field.kind()), "{} of {}", field.name(), rule.path);
            if let AuditField::Text(_, word)
            | AuditField::Number(_, word)
            | AuditField::Flag(_, word) = tell
            {
                assert_eq!(field.name(), *word, "{}", rule.path);
            }
        }
        if let Some(also) = rule.conditional_role {
            let field = input.get_field(also.field).expect("a field");
            assert!(also.condition.contains(field.name()), "{} of {}", field.name(), rule.path);
        }
        // A request has a `project` field exactly if its policy is project-scoped, so none is
        // authorized without regard to its project.
        let has_project = input.get_field_by_name("project").is_some();
        let looks = !matches!(need.scope, RoleScope::AllProjects | RoleScope::AnyProject);
        assert_eq!(has_project, looks, "{}", rule.path);
    }
}

/// An optional role and the project in which it is held. An empty name means all projects.
type RoleGrant = (Option<Role>, &'static str);

/// A coordinator with users of every role.
struct AccessFixture {
    stage: TestServer,
    router: Router,
    /// Tokens by user name.
    tokens: Mutex<BTreeMap<String, String>>,
}

impl AccessFixture {
    async fn new() -> Self {
        let stage = TestServer::new().await;
        let router = routes::with_auth(&stage.ctx, routes::services(&stage.ctx));
        Self { stage, router, tokens: Mutex::default() }
    }

    /// Returns the token of a user with `role` in project `place`, or in all projects if `place` is
    /// empty.
    async fn token(&self, role: Option<Role>, place: &str) -> String {
        let name = format!("{}.{place}", role.map_or("none", Role::as_str));
        let name = name.trim_end_matches('.').to_owned();
        if let Some(token) = self.tokens.lock().await.get(&name) {
            return token.clone();
        }
        let project = (!place.is_empty()).then(|| place.parse().expect("a name"));
        let grant = role.map(|role| Grant { project, role: Some(role) });
        let principal = "ada".to_owned();
        let set =
            SetUser { name: name.clone(), grant, disabled: None, principal: principal.clone() };
        self.stage.propose(Command::SetUser(set)).await;
        let token = UserToken::generate();
        self.stage
            .propose(Command::IssueToken(IssueToken {
                id: token.id.as_str().to_owned(),
                user: name.clone(),
                hash: token.hash(),
                role: None,
                project: None,
                ttl: None,
                principal,
            }))
            .await;
        self.tokens.lock().await.insert(name, token.expose());
        token.expose()
    }

    /// Calls `rule`'s RPC in project `place` and returns the status code. If `also` is true, sets
    /// the field that requires a further role.
    async fn call(&self, rule: &RpcPolicy, place: &str, also: bool, token: Option<&str>) -> Code {
        let mut message = DynamicMessage::new(method(rule).input());
        if message.descriptor().get_field_by_name("project").is_some() {
            message.set_field_by_name("project", Value::String(place.to_owned()));
        }
        if let Some(set) = rule.conditional_role.filter(|_| also) {
            let field = message.descriptor().get_field(set.field).expect("a field");
            let value = if field.kind() == Kind::Bool {
                Value::Bool(true)
            } else {
                Value::String("x".into())
            };
            message.set_field(&field, value);
        }
        code(&self.send(rule.path, &message, token, None).await)
    }

    /// Sends a gRPC request. `info` describes its connection.
    async fn send(
        &self,
        call: &str,
        message: &impl prost::Message,
        token: Option<&str>,
        info: Option<ConnectInfo>,
    ) -> Response<Body> {
        let message = message.encode_to_vec();
        let mut body = vec![0];
        body.extend((message.len() as u32).to_be_bytes());
        body.extend(message);
        let mut request = Request::post(call).header("content-type", "application/grpc");
        if let Some(token) = token {
            request = request.header("authorization", format!("Bearer {token}"));
        }
        let mut request = request.body(Body::from(body)).expect("a request");
        if let Some(info) = info {
            request.extensions_mut().insert(info);
        }
        self.router.clone().oneshot(request).await.expect("it answers")
    }

    async fn visit(&self, rule: &RpcPolicy, place: &str, token: Option<&str>) -> u16 {
        let path = rule.path.replace("{*target}", "x-1").replace(['{', '}'], "");
        let mut request = Request::get(format!("{path}?project={place}")).header("host", HOST);
        if let Some(token) = token {
            request = request.header("authorization", format!("Bearer {token}"));
        }
        let request = request.body(Body::empty()).expect("a request");
        self.router.clone().oneshot(request).await.expect("it answers").status().as_u16()
    }

    /// Returns the grants that `need` should reject, and those that it should accept.
    fn people(need: RequiredRole, is_in_project: bool) -> (Vec<RoleGrant>, Vec<RoleGrant>) {
        let Some(role) = need.role else {
            return (Vec::new(), vec![(None, ""), (Some(Role::Viewer), OTHER)]);
        };
        let below = Role::ALL.into_iter().rev().find(|other| *other < role);
        match (need.scope, is_in_project) {
            (RoleScope::Project | RoleScope::ProjectOrAll(_), true) => (
                vec![(below, OWN), (below, ""), (Some(Role::Admin), OTHER)],
                vec![(Some(role), OWN), (Some(role), ""), (Some(Role::Admin), OWN)],
            ),
            (RoleScope::AnyProject, _) => {
                (vec![(None, "")], vec![(Some(role), OWN), (Some(role), "")])
            }
            _ => (
                vec![(below, ""), (Some(Role::Admin), OWN), (None, "")],
                vec![(Some(role), ""), (Some(Role::Admin), "")],
            ),
        }
    }
}

fn code(answer: &Response<Body>) -> Code {
    Status::from_header_map(answer.headers()).map_or(Code::Ok, |status| status.code())
}

fn is_refused(code: Code) -> bool {
    matches!(code, Code::PermissionDenied | Code::Unauthenticated)
}

/// The RPCs whose handlers require the admin role, except for the caller's own MLflow tokens.
const TOKEN_RPCS: [&str; 2] = ["Fleet/ListTokens", "Fleet/RevokeToken"];

#[tokio::test(flavor = "multi_thread")]
async fn a21_each_rpc_requires_its_role_in_the_target_project() {
    let world = AccessFixture::new().await;
    let admin = world.stage.token.clone();
    let mut asked = 0;
    for rule in RPCS {
        let (CallerKind::Users(need) | CallerKind::UsersAndAgents(need)) = rule.callers else {
            // No user token grants access to RPCs for other kinds of caller. `non_users` tests who
            // may call them.
            if !matches!(rule.callers, CallerKind::JoiningHosts | CallerKind::Everybody) {
                let code = world.call(rule, "", false, Some(&admin)).await;
                assert!(is_refused(code), "{code:?}: {}", rule.path);
            }
            continue;
        };
        assert_eq!(
            world.call(rule, OWN, false, None).await,
            Code::Unauthenticated,
            "{}",
            rule.path
        );
        let unknown = UserToken::generate().expose();
        assert_eq!(world.call(rule, OWN, false, Some(&unknown)).await, Code::Unauthenticated);
        let role = if TOKEN_RPCS.contains(&rule.name()) { Some(Role::Admin) } else { need.role };
        let need = RequiredRole { role, ..need };
        let mut cases = vec![(need, OWN, false)];
        if let RoleScope::ProjectOrAll(_) = need.scope {
            cases.push((need, "", false));
        }
        cases.extend(rule.conditional_role.map(|also| (also.required, OWN, true)));
        for (need, place, also) in cases {
            let (refused, allowed) = AccessFixture::people(need, !place.is_empty());
            for (role, held) in refused {
                let token = world.token(role, held).await;
                let code = world.call(rule, place, also, Some(&token)).await;
                assert_eq!(
                    code,
                    Code::PermissionDenied,
                    "{} {need:?} by {role:?} in `{held}`",
                    rule.path
                );
                asked += 1;
            }
            for (role, held) in allowed {
                let token = world.token(role, held).await;
                let code = world.call(rule, place, also, Some(&token)).await;
                assert!(
                    !is_refused(code),
                    "{code:?}: {} {need:?} by {role:?} in `{held}`",
                    rule.path
                );
                asked += 1;
            }
        }
    }
    assert!(asked > 150, "{asked}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a21_each_http_route_requires_its_role_in_the_target_project() {
    let world = AccessFixture::new().await;
    for rule in ROUTES {
        let CallerKind::Users(need) = rule.callers else {
            assert_eq!(rule.callers, CallerKind::Everybody, "{}", rule.path);
            assert_ne!(world.visit(rule, OWN, None).await, 401, "{}", rule.path);
            continue;
        };
        assert_eq!(world.visit(rule, OWN, None).await, 401, "{}", rule.path);
        let (refused, allowed) = AccessFixture::people(need, true);
        for (role, held) in refused {
            let token = world.token(role, held).await;
            let status = world.visit(rule, OWN, Some(&token)).await;
            assert_eq!(status, 403, "{} by {role:?} in `{held}`", rule.path);
        }
        for (role, held) in allowed {
            let token = world.token(role, held).await;
            let status = world.visit(rule, OWN, Some(&token)).await;
            assert!(
                ![401, 403].contains(&status),
                "{status}: {} by {role:?} in `{held}`",
                rule.path
            );
        }
    }
}

#[tokio::test]
async fn a21_rpc_without_access_rule_is_rejected_as_unimplemented() {
    let world = AccessFixture::new().await;
    for path in ["/runyard.v1.Runs/Purge", "/runyard.v1.Later/Call", "/runyard.v1.Runs//Submit"] {
        let request = Request::post(path)
            .header("content-type", "application/grpc")
            .header("authorization", format!("Bearer {}", world.stage.token));
        let request = request.body(Body::from(vec![0; 5])).expect("a request");
        let answer = world.router.clone().oneshot(request).await.expect("it answers");
        let code = Status::from_header_map(answer.headers()).map(|status| status.code());
        assert_eq!(code, Some(Code::Unimplemented), "{path}: {}", answer.status());
    }
    // Paths that scanners and debuggers probe for. None of them exists.
    for path in [
        "/api/2.0/mlflow/users/create",
        "/ajax-api/2.0/mlflow/runs/search",
        "/debug/pprof/profile",
        "/debug/vars",
        "/api/v1/later",
    ] {
        for method in ["GET", "POST", "PUT", "DELETE"] {
            let request = Request::builder().method(method).uri(path).header("host", HOST);
            let request = request.header("authorization", format!("Bearer {}", world.stage.token));
            let request = request.body(Body::empty()).expect("a request");
            let answer = world.router.clone().oneshot(request).await.expect("it answers");
            assert_eq!(answer.status().as_u16(), 404, "{method} {path}");
        }
    }
}

/// Markers around the generated table in `docs/reference/access.md`.
const BEGIN: &str = "<!-- begin: printed from coordinator/requests/src/rpc_policy.rs -->\n";
const END: &str = "<!-- end -->\n";

fn printed() -> String {
    let place = |scope: RoleScope| match scope {
        RoleScope::Project => "the project",
        RoleScope::ProjectOrAll(_) => "the given project, or all projects if none is given",
        RoleScope::AllProjects => "all projects",
        RoleScope::AnyProject => "any project",
    };
    let need = |need: RequiredRole| match need.role {
        Some(role) => (role.as_str().to_owned(), place(need.scope)),
        None => ("any user".to_owned(), ""),
    };
    let mut text = String::new();
    for (title, rules) in [("Method", RPCS), ("Route", ROUTES)] {
        text += &format!("\n| {title} | Requires | Scope | Audited |\n|---|---|---|---|\n");
        for rule in rules {
            let (role, place) = match rule.callers {
                CallerKind::Everybody => ("nothing".to_owned(), ""),
                CallerKind::JoiningHosts => ("a join token".to_owned(), ""),
                CallerKind::Autoscalers => ("a pool token".to_owned(), ""),
                CallerKind::Agents => ("an agent's certificate".to_owned(), ""),
                CallerKind::Peers => ("a coordinator's certificate".to_owned(), ""),
                CallerKind::Users(one) if TOKEN_RPCS.contains(&rule.name()) => {
                    ("admin, except for your own MLflow tokens".to_owned(), place(one.scope))
                }
                CallerKind::Users(one) => need(one),
                CallerKind::UsersAndAgents(one) => {
                    let (role, place) = need(one);
                    (format!("{role}, or an agent with work in the project"), place)
                }
            };
            let otherwise =
                rule.captured_read.map_or("", |_| "[with captures](#captured-requests)");
            let noted = if rule.is_audited { "yes" } else { otherwise };
            text += &format!("| `{}` | {role} | {place} | {noted} |\n", rule.name());
            if let Some(also) = rule.conditional_role {
                let (role, place) = need(also.required);
                text += &format!(
                    "| `{}` {} | {role} | {place} | {noted} |\n",
                    rule.name(),
                    also.condition
                );
            }
        }
    }
    text += "\n| MLflow call | Requires, in the project | A stage may call it | Audited |\n";
    text += "|---|---|---|---|\n";
    for policy in runyard_mlflow::policy::MLFLOW_CALLS {
        let [stages, noted] = [policy.allows_stages, policy.rpc_policy.is_audited]
            .map(|is| if is { "yes" } else { "" });
        let noted = policy
            .rpc_policy
            .captured_read
            .map_or(noted, |_| "[with captures](#captured-requests)");
        let (call, role) = (policy.rpc_policy.path, policy.role.as_str());
        text += &format!("| `{call}` | {role} | {stages} | {noted} |\n");
    }
    text + "\n"
}

#[test]
fn access_table_in_docs_is_up_to_date() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/access.md");
    let page = fs_err::read_to_string(path).expect("the page");
    let (before, rest) = page.split_once(BEGIN).expect("where the table begins");
    let (table, after) = rest.split_once(END).expect("where it ends");
    if std::env::var_os("RUNYARD_UPDATE_DOCS").is_some() {
        fs_err::write(path, format!("{before}{BEGIN}{}{END}{after}", printed())).expect("written");
        return;
    }
    assert_eq!(
        table,
        printed(),
        "RUNYARD_UPDATE_DOCS=1 cargo test -p runyard-server regenerates the table"
    );
}
