//! The origins whose pages may use the API, and the CORS headers for them.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use axum::extract::Request;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, header};
use tower_http::cors::{AllowOrigin, CorsLayer};

/// Time for which a browser remembers a preflight.
const REMEMBERED: Duration = Duration::from_secs(600);

/// The port that browsers omit for this scheme.
pub(crate) fn usual_port(scheme: &str) -> Option<&'static str> {
    match scheme {
        "http" => Some(":80"),
        "https" => Some(":443"),
        _ => None,
    }
}

/// A web origin: `https://name` or `http://name:port`. `*` matches any site.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Origin(String);

/// The text is not an origin.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "not an origin; write it as browsers do, such as https://example.com or http://localhost:3000, or * for any site"
)]
pub struct NoOrigin;

impl FromStr for Origin {
    type Err = NoOrigin;

    /// Parses `*` or `SCHEME://HOST[:PORT]`, and brings it into the form in which browsers send it.
    fn from_str(text: &str) -> Result<Self, NoOrigin> {
        let text = text.trim().trim_end_matches('/').to_ascii_lowercase();
        if text == "*" {
            return Ok(Self(text));
        }

        // An origin has no path, query, user or wildcard.
        let (scheme, name) = text.split_once("://").ok_or(NoOrigin)?;
        let is_scheme = !scheme.is_empty()
            && scheme.chars().all(|c| c.is_ascii_alphanumeric() || "+-.".contains(c));
        let is_name =
            !name.is_empty() && name.chars().all(|c| c.is_ascii_graphic() && !"/?#@,*".contains(c));
        if !is_scheme || !is_name {
            return Err(NoOrigin);
        }

        // Browsers omit the default port.
        let name = name.strip_suffix(usual_port(scheme).unwrap_or_default()).unwrap_or(name);
        Ok(Self(format!("{scheme}://{name}")))
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The origins allowed by CORS (`--http-allow-origin`). The default is none.
///
/// The browser first checks a cross-origin request with a preflight. It then exposes the response
/// to the page only if the response allows that origin. For unlisted origins, both steps fail.
#[derive(Clone, Debug, Default)]
pub struct Origins(Vec<Origin>);

impl Origins {
    /// Allows these origins.
    pub fn new(all: impl IntoIterator<Item = Origin>) -> Self {
        Self(all.into_iter().collect())
    }

    /// Returns the value for `Access-Control-Allow-Origin`. `None` if the request's `Origin` is
    /// missing or not allowed.
    pub fn allow(&self, headers: &HeaderMap) -> Option<HeaderValue> {
        let asking = headers.get(header::ORIGIN)?;
        if self.0.iter().any(|origin| origin.0 == "*") {
            return Some(HeaderValue::from_static("*"));
        }

        let is_listed =
            self.0.iter().any(|origin| asking.as_bytes().eq_ignore_ascii_case(origin.0.as_bytes()));
        is_listed.then(|| asking.clone())
    }

    /// The layer that answers preflights, and adds the CORS headers to other answers. None if no
    /// origin is allowed.
    pub(crate) fn layer(&self) -> Option<CorsLayer> {
        if self.0.is_empty() {
            return None;
        }

        let origins = self.clone();
        let allowed = AllowOrigin::predicate(move |_, head| origins.allow(&head.headers).is_some());
        let metadata = HeaderName::from_static("causal-metadata");
        let layer = CorsLayer::new()
            .allow_origin(allowed)
            .allow_methods([Method::GET, Method::PUT, Method::POST, Method::DELETE, Method::PATCH])
            .allow_headers([
                header::AUTHORIZATION,
                metadata.clone(),
                header::CONTENT_TYPE,
                header::IF_MATCH,
                header::IF_NONE_MATCH,
                HeaderName::from_static("last-event-id"),
            ])
            .expose_headers([metadata, header::ETAG, header::RETRY_AFTER])
            .max_age(REMEMBERED);
        Some(layer)
    }
}

/// Whether a request is a preflight, with which a browser checks that a page of another site may
/// send its real request.
pub(crate) fn is_preflight(request: &Request) -> bool {
    *request.method() == Method::OPTIONS
        && request.headers().contains_key(header::ACCESS_CONTROL_REQUEST_METHOD)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn origins_are_normalised_as_in_browsers() {
        for (text, expected) in [
            ("https://Example.com/", "https://example.com"),
            ("http://localhost:3000", "http://localhost:3000"),
            ("http://a:80", "http://a"),
            ("https://a:80", "https://a:80"),
            ("http://[::1]:3000", "http://[::1]:3000"),
            (" * ", "*"),
        ] {
            assert_eq!(
                text.parse::<Origin>().map(|origin| origin.to_string()),
                Ok(expected.into())
            );
        }
        for wrong in
            ["", "null", "example.com", "https://", "https://a/b", "https://*.a", "https://a b"]
        {
            assert_eq!(wrong.parse::<Origin>(), Err(NoOrigin), "{wrong}");
        }
    }
}
