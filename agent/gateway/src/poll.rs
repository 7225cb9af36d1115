//! *Polls* are monitors' health checks and reads of metrics. They start no replica and keep none.

use std::future::ready;

use http::request::Parts;
use http::{HeaderValue, Method, Response, StatusCode, header};
use http_body_util::BodyExt as _;
use serde_json::json;

use crate::body::{ResponseBody, full_body};
use crate::health::RequestClass;
use crate::response::{self, ErrorForm, Refusal};
use crate::watch::RequestProfile;
use crate::{grpc, preflight};

/// Returns whether a request is a poll. Clients need the server's own answer to a preflight, and to
/// a readiness path such as `/v1/models` or `/info`.
pub(crate) fn is_poll(request: &Parts, class: RequestClass) -> bool {
    class == RequestClass::Trivial
        && !preflight::is_preflight(request)
        && (!matches!(request.method, Method::GET | Method::HEAD)
            || RequestProfile::has_health_name(request.uri.path()))
}

/// Answers a poll of a sleeping model, in a form that the monitor can read.
pub(crate) fn answer(request: &Parts, is_grpc: bool) -> Response<ResponseBody> {
    // A client would repeat a `Watch` that ends well at once. After UNIMPLEMENTED, it assumes health.
    if is_grpc && request.uri.path() != grpc::HEALTH_PATH {
        let error = "the model is asleep, and only `Check` is answered for it";
        return Refusal::new(StatusCode::NOT_FOUND, error).into_response(ErrorForm::Grpc);
    }

    let (body, content_type) = if is_grpc {
        let (message, trailers) = grpc::serving_response();
        let body = full_body(message).with_trailers(ready(Some(Ok(trailers))));
        (body.boxed_unsync(), grpc::CONTENT_TYPE)
    } else if request.uri.path().trim_end_matches('/').ends_with("/metrics") {
        (full_body(""), HeaderValue::from_static("text/plain; version=0.0.4"))
    } else {
        return response::ok(&json!({ "status": "asleep" }));
    };

    let mut response = Response::new(body);
    response.headers_mut().insert(header::CONTENT_TYPE, content_type);
    response
}
