//! The two pages with which a login by single sign-on can end outside the web UI.

use axum::response::{Html, IntoResponse as _, Response};
use runyard_requests::auth::login_codes::LOGIN_CODE_TTL;
use runyard_requests::auth::middleware::FailedLogin;
use runyard_requests::http_error::status_response;
use tonic::Status;

/// Shows the code that `runyard login` asks for.
pub(super) fn code_page(user: &str, code: &str) -> Response {
    let content = format!(
        "<p>To log in as <strong>{}</strong>, paste this code into the <code>runyard login</code> that you \
         started. It works once, within {} minutes.</p><pre id=\"code\">{}</pre><p class=\"muted\">If someone \
         sent you this link, close the page. The code would give them your access.</p>",
        escape_html(user),
        LOGIN_CODE_TTL.as_secs() / 60,
        escape_html(code),
    );
    page("Finish in your terminal", &content).into_response()
}

/// Shows why a login failed.
pub(super) fn error_page(status: Status) -> Response {
    let content = format!(
        "<p id=\"error\">{}</p><a class=\"button\" href=\"/\">Go to the login page</a>",
        escape_html(status.message())
    );
    let http_status = status_response(status.clone()).status();

    let mut response = (http_status, page("Failed to log in", &content)).into_response();
    response.extensions_mut().insert(FailedLogin(status));
    response
}

fn page(title: &str, content: &str) -> Html<String> {
    Html(format!(
        "<!doctype html><html lang=\"en\"><meta charset=\"utf-8\"><meta name=\"viewport\" \
         content=\"width=device-width, initial-scale=1\"><meta name=\"color-scheme\" content=\"light dark\">\
         <title>{title} · Runyard</title><link rel=\"icon\" href=\"/icon.svg\"><link rel=\"stylesheet\" \
         href=\"/page.css\"><div id=\"app\"><main class=\"login\"><form class=\"card stack\"><h1>{title}</h1>\
         {content}</form></main></div></html>"
    ))
}

/// Escapes the text of an element. It is not enough for an attribute.
fn escape_html(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}
