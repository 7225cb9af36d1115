//! `Max-Forwards`, which limits the proxies that an OPTIONS or TRACE request passes (RFC 9110
//! §7.6.2).

use http::request::Parts;
use http::{Method, Response, StatusCode, header};

use crate::body::{ResponseBody, full_body};
use crate::{headers, response};

/// Counts the gateway as a hop. Returns the gateway's own response if the request must end here.
pub(crate) fn count_hop(request: &mut Parts) -> Option<Response<ResponseBody>> {
    if !matches!(request.method, Method::OPTIONS | Method::TRACE) {
        return None;
    }

    let hops: u64 = headers::text(&request.headers, header::MAX_FORWARDS)?.parse().ok()?;
    if let Some(remaining_hops) = hops.checked_sub(1) {
        request.headers.insert(header::MAX_FORWARDS, remaining_hops.into());
        return None;
    }

    if request.method == Method::OPTIONS {
        return Some(Response::new(full_body("")));
    }
    // An echo of the request would reveal the headers that an outer proxy has added.
    let error = "the gateway does not answer TRACE; raise `Max-Forwards` to reach the server";
    Some(response::json_error(StatusCode::NOT_IMPLEMENTED, error))
}
