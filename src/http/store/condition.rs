//! Conditions on the versions of a key, from the headers of a request (RFC 9110, section 13.1).

use axum::http::{HeaderMap, HeaderName, header};

use crate::http::answer::{ApiError, bad};
use crate::proto::kv::condition::{Condition, ETag, Tags};

/// Combines `If-Match` and `If-None-Match` into one condition.
///
/// # Errors
///
/// 400 if one of them is not `*` or a list of entity tags.
pub(crate) fn condition_of(headers: &HeaderMap) -> Result<Condition, ApiError> {
    Ok(Condition {
        is: tags_of(headers, &header::IF_MATCH)?,
        is_not: tags_of(headers, &header::IF_NONE_MATCH)?,
    })
}

/// Parses the header `name` of a condition: `*`, or a list of quoted ETags with commas between
/// them. None if the request does not have that header.
fn tags_of(headers: &HeaderMap, name: &HeaderName) -> Result<Option<Tags>, ApiError> {
    if !headers.contains_key(name) {
        return Ok(None);
    }

    // A header that is repeated counts as one list.
    let wrong = || bad(format!("{name} is * or the ETag of an answer, with its quotes"));
    let fields = headers.get_all(name).iter().map(|field| field.to_str().ok());
    let text = fields.collect::<Option<Vec<&str>>>().ok_or_else(wrong)?.join(",");
    let mut rest = text.trim();
    if rest == "*" {
        return Ok(Some(Tags::Any));
    }
    if rest.is_empty() {
        return Err(wrong());
    }

    let mut tags = Vec::new();
    while !rest.is_empty() {
        let quoted = rest.strip_prefix("W/").unwrap_or(rest).strip_prefix('"').ok_or_else(wrong)?;
        let (tag, after) = quoted.split_once('"').ok_or_else(wrong)?;

        // Compressing proxies alter ETags: nginx prepends `W/`, and Apache appends `-gzip`. This
        // store issues only strong ETags, so both can be stripped safely. An ETag in any other form
        // matches no version.
        let own = tag.split('-').next().unwrap_or(tag);
        tags.extend(own.parse::<ETag>().ok());

        // Only a comma or the end may follow an ETag.
        let after = after.trim_start();
        rest = match after.strip_prefix(',') {
            Some(more) => more.trim_start_matches([',', ' ', '\t']),
            None if after.is_empty() => after,
            None => return Err(wrong()),
        };
    }
    Ok(Some(Tags::Of(tags)))
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderValue;

    use super::*;

    #[test]
    fn only_valid_etag_lists_are_parsed() {
        let read = |name: HeaderName, text: &str| {
            let headers = [(name.clone(), HeaderValue::from_str(text).unwrap())];
            tags_of(&headers.into_iter().collect(), &name).map(Option::unwrap)
        };
        let (one, other) = ("0".repeat(32), "f".repeat(32));
        let of = |tags: &[&str]| Tags::Of(tags.iter().map(|tag| tag.parse().unwrap()).collect());
        for (text, is, is_not) in [
            ("*".to_owned(), Tags::Any, Tags::Any),
            (format!("\"{one}\""), of(&[&one]), of(&[&one])),
            (format!(" \"{one}\" , \"{other}\""), of(&[&one, &other]), of(&[&one, &other])),
            (format!("W/\"{one}\",\"{other}-gzip\""), of(&[&one, &other]), of(&[&one, &other])),
            (format!("\"a, b\", \"{one}\""), of(&[&one]), of(&[&one])),
            ("\"\"".to_owned(), of(&[]), of(&[])),
        ] {
            assert_eq!(read(header::IF_MATCH, &text), Ok(is), "{text}");
            assert_eq!(read(header::IF_NONE_MATCH, &text), Ok(is_not), "{text}");
        }
        for wrong in [" ", one.as_str(), "\"open", "\"a\" \"b\"", "*, \"a\"", "w/\"a\"", "\"a\"x"] {
            assert!(read(header::IF_MATCH, wrong).is_err(), "{wrong}");
        }
        assert_eq!(tags_of(&HeaderMap::new(), &header::IF_MATCH), Ok(None));
    }
}
