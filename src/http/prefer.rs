//! The `Prefer` header (RFC 7240). Honored preferences are listed in `Preference-Applied`; unknown
//! ones are ignored.

use actix_web::http::header::{HeaderName, HeaderValue};
use actix_web::{HttpRequest, HttpResponse};

static PREFER: HeaderName = HeaderName::from_static("prefer");
static APPLIED: HeaderName = HeaderName::from_static("preference-applied");

/// Omit the response body.
pub(crate) const MINIMAL: &str = "return=minimal";
/// Respond before the work is complete.
pub(crate) const ASYNC: &str = "respond-async";

/// Whether a request states a preference.
pub(crate) fn has(request: &HttpRequest, preference: &str) -> bool {
    let values = request.headers().get_all(&PREFER).filter_map(|value| value.to_str().ok());
    values
        .flat_map(|value| value.split([',', ';']))
        .any(|one| one.replace([' ', '"'], "").eq_ignore_ascii_case(preference))
}

/// Adds a preference to `Preference-Applied`.
pub(crate) fn applied(response: &mut HttpResponse, preference: &'static str) {
    response.headers_mut().append(APPLIED.clone(), HeaderValue::from_static(preference));
}

#[cfg(test)]
mod tests {
    use super::*;
    use actix_web::test::TestRequest;

    #[test]
    fn preferences_are_found_among_others() {
        let request = TestRequest::default()
            .insert_header(("prefer", "wait=10, Return = \"minimal\""))
            .to_http_request();
        assert!(has(&request, MINIMAL) && !has(&request, ASYNC));
        assert!(!has(&TestRequest::default().to_http_request(), MINIMAL));
    }
}
