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

/// A range of the header that covers a media type. The greatest one decides, which is first of all
/// the most precise one. The fields are those of [`Wish::Accepted`].
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct MatchingRange {
    precision: u8,
    weight: u16,
    position: Reverse<usize>,
}

/// Splits at a separator outside of quoted strings.
fn split(text: &str, separator: char) -> impl Iterator<Item = &str> {
    let mut is_quoted = false;
    let mut is_escaped = false;
    let pieces = text.split(move |c| {
        if c == '"' && !is_escaped {
            is_quoted = !is_quoted;
        }
        is_escaped = is_quoted && c == '\\' && !is_escaped;
        c == separator && !is_quoted
    });
    pieces.map(str::trim)
}

/// How much a client wants the media type `kind`, by the ranges of its `Accept` header, such as
/// `text/*;q=0.5`.
///
/// The most precise range that matches decides. Parameters other than the weight are ignored, since
/// each answer has only one form.
fn wish(headers: &HeaderMap, kind: &str) -> Wish {
    let fields = headers.get_all(header::ACCEPT).iter().filter_map(|field| field.to_str().ok());
    let ranges = fields.flat_map(|field| split(field, ',')).enumerate();

    // The names that cover this type, in the order of their precision.
    let family = format!("{}/*", kind.split('/').next().unwrap_or_default());
    let covering = ["*/*", &family, kind];

    let matching = ranges.filter_map(|(position, range)| {
        let mut parts = split(range, ';');
        let name = parts.next()?;
        let precision = covering.iter().position(|known| name.eq_ignore_ascii_case(known))? as u8;
        Some(MatchingRange { precision, weight: weight_of(parts), position: Reverse(position) })
    });

    match matching.max() {
        None => Wish::Unnamed,
        Some(MatchingRange { weight: 0, .. }) => Wish::Refused,
        Some(MatchingRange { precision, weight, position }) => {
            Wish::Accepted { weight, precision, position }
        }
    }
}

/// The weight `q` among the parameters of a range, in thousandths. Without a valid one the range
/// has the full weight.
fn weight_of<'a>(mut parameters: impl Iterator<Item = &'a str>) -> u16 {
    let text =
        parameters.find_map(|parameter| parameter.strip_prefix(['q', 'Q'])?.strip_prefix('='));
    let weight = text.and_then(|text| text.parse::<f32>().ok()).unwrap_or(1.0);
    (weight.clamp(0.0, 1.0) * 1_000.0).round() as u16
}

/// Compares how much a client wants two media types. At the same weight, a type that is named comes
/// before one that a wildcard covers, and then the one that is named first.
pub(crate) fn compare(headers: &HeaderMap, one: &str, other: &str) -> Ordering {
    wish(headers, one).cmp(&wish(headers, other))
}

/// Whether a client accepts this media type by its name, and not just by a wildcard.
pub(crate) fn names(headers: &HeaderMap, kind: &str) -> bool {
    matches!(wish(headers, kind), Wish::Accepted { precision: 2, .. })
}

/// Whether a client accepts this media type, by its name or by a wildcard.
pub(crate) fn admits(headers: &HeaderMap, kind: &str) -> bool {
    matches!(wish(headers, kind), Wish::Accepted { .. })
}
