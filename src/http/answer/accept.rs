//! Chooses between media types by the `Accept` header (RFC 9110, section 12.5.1).

use std::cmp::{Ordering, Reverse};

use axum::http::{HeaderMap, header};

/// How much a client wants one media type. Greater is better.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Wish {
    /// It has the weight 0.
    Refused,
    Unnamed,
    Accepted {
        /// The weight in thousandths.
        weight: u16,
        /// 0 for `*/*`, 1 for `type/*`, and 2 for the type itself.
        precision: u8,
        /// An earlier range in the header wins.
        position: Reverse<usize>,
    },
}

/// Splits at a sign outside of quoted strings.
fn split(text: &str, sign: char) -> impl Iterator<Item = &str> {
    let (mut is_quoted, mut is_escaped) = (false, false);
    let is_sign = move |c| {
        is_quoted ^= c == '"' && !is_escaped;
        is_escaped = is_quoted && c == '\\' && !is_escaped;
        c == sign && !is_quoted
    };
    text.split(is_sign).map(str::trim)
}

/// The most precise range that matches decides. Parameters other than the weight are ignored, since
/// each answer has only one form.
fn wish(headers: &HeaderMap, kind: &str) -> Wish {
    let fields = headers.get_all(header::ACCEPT).iter().filter_map(|field| field.to_str().ok());
    let family = format!("{}/*", kind.split('/').next().unwrap_or_default());
    let ranges = fields.flat_map(|field| split(field, ',')).enumerate();
    let matching = ranges.filter_map(|(position, range)| {
        let mut parts = split(range, ';');
        let name = parts.next()?;
        let mut names = (0..).zip(["*/*", &family, kind]);
        let (precision, _) = names.find(|(_, known)| name.eq_ignore_ascii_case(known))?;
        let weight = parts.find_map(|part| part.strip_prefix(['q', 'Q'])?.strip_prefix('='));
        let weight = weight.and_then(|weight| weight.parse::<f32>().ok()).unwrap_or(1.0);
        Some((precision, (weight.clamp(0.0, 1.0) * 1_000.0).round() as u16, Reverse(position)))
    });
    match matching.max() {
        None => Wish::Unnamed,
        Some((_, 0, _)) => Wish::Refused,
        Some((precision, weight, position)) => Wish::Accepted { weight, precision, position },
    }
}

/// Compares how much a client wants two media types. At the same weight, a type that is named comes
/// before one that a wildcard covers, and then the one that is named first.
pub fn compare(headers: &HeaderMap, one: &str, other: &str) -> Ordering {
    wish(headers, one).cmp(&wish(headers, other))
}

/// Whether a client accepts this media type by its name, and not just by a wildcard.
pub fn names(headers: &HeaderMap, kind: &str) -> bool {
    matches!(wish(headers, kind), Wish::Accepted { precision: 2, .. })
}

/// Whether a client accepts this media type, by its name or by a wildcard.
pub fn admits(headers: &HeaderMap, kind: &str) -> bool {
    matches!(wish(headers, kind), Wish::Accepted { .. })
}
