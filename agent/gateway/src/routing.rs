//! Finds the deployment of a request: by host name, by header, or by the start of the path.
//! `openai_address` does so for the requests to `/v1` that none of these take.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use http::request::Parts;
use http::{HeaderValue, StatusCode, Uri, header};
use runyard_types::{DeploymentName, URL_KEY_SEPARATOR};

use crate::deployment::Deployment;
use crate::headers;
use crate::keys::{KeyDirectory, PresentedKeys};
use crate::response::Refusal;
use crate::route::Route;

/// The first segment of OpenAI's paths.
const OPENAI_PREFIX: &str = "v1";

/// The routed deployments. A list has several if projects use the same name. The default is the
/// table of a gateway that has yet to get routes.
#[derive(Debug, Default)]
pub(crate) struct RoutingTable {
    has_routes: bool,
    by_name: BTreeMap<DeploymentName, Vec<Arc<RoutingEntry>>>,
    by_host: BTreeMap<String, Vec<Arc<RoutingEntry>>>,
    grpc: Vec<Arc<RoutingEntry>>,
    pub(crate) keys: KeyDirectory,
}

/// A deployment, with the fields of its [`Route`] that decide which requests it gets.
#[derive(Debug)]
pub(crate) struct RoutingEntry {
    pub(crate) deployment: Arc<Deployment>,
    pub(crate) needs_project: bool,
    pub(crate) adapters: Vec<Arc<str>>,
    /// The `model` that the server of the revision with the most traffic expects.
    pub(crate) served_name: String,
    is_grpc: bool,
    is_grpc_default: bool,
    reserved_names: Vec<ReservedName>,
}

impl RoutingEntry {
    pub(crate) fn is_in(&self, project: &str) -> bool {
        self.deployment.project.as_str() == project
    }
}

/// An older deployment of another project, whose clients may call the gateway as `host`.
#[derive(Debug)]
struct ReservedName {
    host: String,
    name: String,
    project: String,
}

impl ReservedName {
    /// Parses `HOST/NAME@PROJECT`.
    fn parse(text: &str) -> Option<Self> {
        let (host, deployment) = text.split_once('/')?;
        let (name, project) = deployment.split_once('@')?;
        Some(Self { host: host_name(host).into(), name: name.into(), project: project.into() })
    }
}

#[derive(Debug)]
pub(crate) enum Destination {
    /// The replica sees the path as it is.
    Unprefixed(Arc<Deployment>),
    /// The path starts with the deployment's name, which the replica does not see.
    Prefixed(Arc<Deployment>),
    /// A gRPC call that names no deployment. It has a [`grpc_target`] unless a deployment lists its
    /// host name.
    UnnamedGrpc(Arc<Deployment>, Option<String>),
    /// The request's `model` names the deployment.
    OpenAiAddress,
    /// The client is sent to this location.
    Redirect(HeaderValue),
}

impl RoutingTable {
    pub(crate) fn new() -> Self {
        Self { has_routes: true, ..Self::default() }
    }

    pub(crate) fn add(&mut self, route: &Route, deployment: &Arc<Deployment>) {
        let main = route.revisions.iter().max_by_key(|revision| revision.weight_permille);
        let own_name = main.and_then(|revision| revision.traffic.served_name.clone());
        let entry = Arc::new(RoutingEntry {
            served_name: own_name.unwrap_or_else(|| route.deployment.to_string()),
            deployment: Arc::clone(deployment),
            needs_project: route.needs_project,
            adapters: route.adapters.iter().map(|name| name.as_str().into()).collect(),
            is_grpc: route.revisions.iter().any(|revision| revision.grpc),
            is_grpc_default: route.is_grpc_default,
            reserved_names: route
                .reserved_names
                .iter()
                .filter_map(|it| ReservedName::parse(it))
                .collect(),
        });

        self.by_name.entry(route.deployment.clone()).or_default().push(Arc::clone(&entry));
        for host in &route.hosts {
            let on_host = self.by_host.entry(host_name(host).into_owned()).or_default();
            on_host.push(Arc::clone(&entry));
            on_host.dedup_by(|a, b| Arc::ptr_eq(a, b));
        }
        if entry.is_grpc {
            self.grpc.push(entry);
        }
    }

    pub(crate) fn entries(&self) -> impl Iterator<Item = &RoutingEntry> {
        self.by_name.values().flatten().map(|entry| &**entry)
    }

    /// Returns each project's deployment of this name.
    pub(crate) fn named(&self, name: &str) -> impl Iterator<Item = &RoutingEntry> + use<'_> {
        self.by_name.get(name).into_iter().flatten().map(|entry| &**entry)
    }

    pub(crate) fn check_has_routes(&self) -> Result<(), Refusal> {
        if self.has_routes {
            return Ok(());
        }
        let reason = "it has not reached a coordinator since its start; try again later";
        Err(Refusal::unavailable("the gateway has no routes yet".into(), reason.into()))
    }

    /// Finds the destination of a request. An error does not reveal the names of other
    /// deployments; `runyard deploy ls` lists those.
    pub(crate) fn find(
        &self,
        request: &Parts,
        keys: &PresentedKeys,
        is_grpc: bool,
    ) -> Result<Destination, Refusal> {
        let (name, _) = split_path(&request.uri);
        let is_openai_path = name == OPENAI_PREFIX && !is_grpc;
        if !is_openai_path {
            self.check_has_routes()?;
        }
        if !self.by_host.is_empty()
            && let Some(host) = headers::text(&request.headers, header::HOST)
            && let Some((name, owners)) = self.by_host.get_key_value(&*host_name(host))
            && !owners.iter().any(|owner| self.is_reserved(owner, name, request, is_grpc))
        {
            return select_by_project(owners.iter(), host, project_header(request))
                .map(Destination::Unprefixed);
        }

        if let Some(name) = headers::optional(&request.headers, headers::DEPLOYMENT) {
            let name = String::from_utf8_lossy(name.as_bytes());
            return self.find_by_name(&name, request).map(Destination::Unprefixed);
        }

        if is_grpc && lacks_grpc_prefix(request) {
            let deployment = self.find_unnamed_grpc(request)?;
            let target = headers::text(&request.headers, header::HOST)
                .map(host_name)
                .filter(|host| !self.by_host.contains_key(&**host))
                .map(|host| grpc_target(&host, &request.uri));
            return Ok(Destination::UnnamedGrpc(deployment, target));
        }

        if is_openai_path {
            return Ok(self.find_at_openai_path(request, keys));
        }
        match self.find_by_name(name, request) {
            Err(refusal) if !self.by_name.contains_key(split_name(name).0) => {
                self.under_referring_page(request).map(Destination::Redirect).ok_or(refusal)
            }
            result => result.map(Destination::Prefixed),
        }
    }

    /// A deployment named `v1` and a deployment's page keep the path. But one project must not get the
    /// requests of another project's keys.
    fn find_at_openai_path(&self, request: &Parts, keys: &PresentedKeys) -> Destination {
        let deployment = match self.keys.project_of(keys) {
            Ok(Some(project)) => {
                let own = self.named(OPENAI_PREFIX).find(|entry| entry.is_in(project.as_str()));
                own.map(|entry| Arc::clone(&entry.deployment))
            }
            Ok(None) | Err(_) if self.by_name.contains_key(OPENAI_PREFIX) => {
                self.find_by_name(OPENAI_PREFIX, request).ok()
            }
            Ok(None) | Err(_) => None,
        };
        (deployment.map(Destination::Prefixed))
            .or_else(|| self.under_referring_page(request).map(Destination::Redirect))
            .unwrap_or(Destination::OpenAiAddress)
    }

    /// Returns whether a request to a host name of `owner` is meant for an older deployment.
    fn is_reserved(
        &self,
        owner: &RoutingEntry,
        host: &str,
        request: &Parts,
        is_grpc: bool,
    ) -> bool {
        let reserved = || owner.reserved_names.iter().filter(|it| it.host == host);
        let is_older = |found: &Deployment| {
            reserved()
                .any(|it| it.name == found.name.as_str() && it.project == found.project.as_str())
        };

        let name = match request.headers.get(headers::DEPLOYMENT) {
            Some(name) => name.to_str().unwrap_or_default(),
            None if is_grpc && lacks_grpc_prefix(request) => {
                // If both deployments speak gRPC, the older keeps only the calls that name its
                // project, or that it answered before the host name was listed.
                return self.find_unnamed_grpc(request).is_ok_and(|found| {
                    is_older(&found)
                        && (!owner.is_grpc
                            || project_header(request).is_some()
                            || has_answered(&found, &grpc_target(host, &request.uri)))
                });
            }
            None => split_path(&request.uri).0,
        };
        // The first test spares ordinary requests the cost of a refusal.
        reserved().any(|it| it.name == split_name(name).0)
            && self.find_by_name(name, request).is_ok_and(|found| is_older(&found))
    }

    fn find_by_name(&self, name: &str, request: &Parts) -> Result<Arc<Deployment>, Refusal> {
        let (name, project) = split_name(name);
        let project = project.or_else(|| project_header(request));
        let error = match (self.by_name.get(name), name) {
            (Some(entries), _) => {
                let candidates = entries.iter().filter(|it| project.is_some() || !it.needs_project);
                return select_by_project(candidates, name, project);
            }
            (None, "") => "the path must start with a deployment name: /DEPLOYMENT/...".to_owned(),
            (None, _) => format!("no deployment `{name}` is served here"),
        };
        Err(Refusal::new(StatusCode::NOT_FOUND, error))
    }

    fn find_unnamed_grpc(&self, request: &Parts) -> Result<Arc<Deployment>, Refusal> {
        let project = project_header(request);
        let mut candidates = self
            .grpc
            .iter()
            .filter(|entry| project.is_none_or(|name| entry.deployment.project.as_str() == name));
        if let Some(default) = candidates.clone().find(|entry| entry.is_grpc_default) {
            return Ok(Arc::clone(&default.deployment));
        }

        let error = match (candidates.next(), candidates.next()) {
            (Some(only), None) => return Ok(Arc::clone(&only.deployment)),
            (None, _) => "no deployment with `protocol: grpc` is served here",
            (Some(_), Some(_)) => {
                "several gRPC deployments are served here; select one with the metadata \
                 x-runyard-deployment"
            }
        };
        Err(Refusal::new(StatusCode::NOT_FOUND, error))
    }

    /// Returns the request's path under the deployment whose page made the request. FastAPI's
    /// `/shop/docs`, for example, fetches `/openapi.json`.
    ///
    /// The answer is a redirect and not the content, so that a URL never has two meanings.
    fn under_referring_page(&self, request: &Parts) -> Option<HeaderValue> {
        let page: Uri = headers::text(&request.headers, header::REFERER)?.parse().ok()?;
        let host = headers::text(&request.headers, header::HOST)?;
        let (name, _) = split_path(&page);
        let (name_without_project, _) = split_name(name);
        if page.authority()? != host || !self.by_name.contains_key(name_without_project) {
            return None;
        }
        format!("/{name}{}", request.uri.path_and_query()?).try_into().ok()
    }
}

/// A stock gRPC client sends `/Service/Method`, and cannot add a prefix.
fn lacks_grpc_prefix(request: &Parts) -> bool {
    request.uri.path().matches('/').count() == 2
}

/// Returns the `HOST/SERVICE` of a gRPC call without a prefix.
fn grpc_target(host: &str, uri: &Uri) -> String {
    let (service, _method) = split_path(uri);
    [host, "/", service].concat()
}

fn has_answered(deployment: &Deployment, grpc_target: &str) -> bool {
    let store = &deployment.gateway_context.routes;
    store.has_grpc_target(&deployment.project, &deployment.name, grpc_target)
}

/// Returns the first segment of a path without its `~KEY`.
pub(crate) fn without_key(segment: &str) -> &str {
    segment.split_once(URL_KEY_SEPARATOR).map_or(segment, |(name, _key)| name)
}

/// Splits `NAME` or `NAME@PROJECT`, and drops a final `~KEY`.
pub(crate) fn split_name(text: &str) -> (&str, Option<&str>) {
    let text = without_key(text);
    text.split_once('@').map_or((text, None), |(name, project)| (name, Some(project)))
}

pub(crate) fn project_header(request: &Parts) -> Option<&str> {
    headers::text(&request.headers, headers::PROJECT)
}

/// Selects one of the deployments that answer to `name`.
fn select_by_project<'a>(
    candidates: impl Iterator<Item = &'a Arc<RoutingEntry>> + Clone,
    name: &str,
    project: Option<&str>,
) -> Result<Arc<Deployment>, Refusal> {
    let matching = candidates
        .map(|entry| &entry.deployment)
        .filter(|deployment| project.is_none_or(|name| deployment.project.as_str() == name));

    let mut rest = matching.clone();
    let error = match (rest.next(), rest.next(), project) {
        (Some(only), None, _) => return Ok(Arc::clone(only)),
        (Some(_), Some(_), _) => {
            let projects: Vec<&str> = matching.map(|it| it.project.as_str()).collect();
            let error = format!(
                "several projects have a deployment `{name}`; select one with the header \
                 x-runyard-project: {}",
                projects.join(" or ")
            );
            return Err(Refusal::new(StatusCode::MULTIPLE_CHOICES, error));
        }
        (None, _, Some(project)) => {
            format!("project `{project}` has no deployment `{name}` on this gateway")
        }
        (None, _, None) => format!(
            "no deployment has the plain name `{name}`; write `{name}@PROJECT`, or add the header \
             x-runyard-project"
        ),
    };
    Err(Refusal::new(StatusCode::NOT_FOUND, error))
}

/// Returns a `Host` in lower case, without its port and final dot.
fn host_name(host: &str) -> Cow<'_, str> {
    let name = host.split_once(':').map_or(host, |(name, _port)| name).trim_end_matches('.');
    if name.bytes().any(|byte| byte.is_ascii_uppercase()) {
        name.to_ascii_lowercase().into()
    } else {
        name.into()
    }
}

/// Splits a path into the deployment name and the rest: `/digits/predict?x=1` → `digits`,
/// `/predict?x=1`.
pub(crate) fn split_path(uri: &Uri) -> (&str, &str) {
    let text = uri.path_and_query().map_or("/", |path| path.as_str());
    let text = text.strip_prefix('/').unwrap_or(text);
    text.split_at(text.bytes().position(|byte| matches!(byte, b'/' | b'?')).unwrap_or(text.len()))
}

/// Returns the path and query without the deployment name.
pub(crate) fn strip_prefix(uri: &Uri) -> Uri {
    let (_, rest) = split_path(uri);
    // A suffix of a valid path and query is itself valid if it starts with a slash.
    let parsed = if rest.starts_with('/') { rest.parse() } else { format!("/{rest}").parse() };
    parsed.unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_deployment_is_the_first_part_of_the_path() {
        for (uri, name, rest) in [
            ("/digits/predict?x=1", "digits", "/predict?x=1"),
            ("/digits", "digits", "/"),
            ("/digits?a=b", "digits", "/?a=b"),
            ("/digits//a/../b", "digits", "//a/../b"),
            ("/", "", "/"),
            ("//x", "", "/x"),
            ("http://host:1/digits/v2", "digits", "/v2"),
            ("/digits/a%2Fb", "digits", "/a%2Fb"),
        ] {
            let uri: Uri = uri.parse().expect("a URI");
            let (found, path) = (split_path(&uri).0, strip_prefix(&uri).to_string());
            assert_eq!((found, path.as_str()), (name, rest), "{uri}");
        }
    }
}
