//! The OpenAPI 3.1 description of this API, in `openapi.json` beside this file. Requests are
//! checked against it, so it cannot differ from what the API takes.
//!
//! The description lists every route with each of its status codes, and nothing else.
//! `tests/e2e/http/openapi.rs` checks each answer against it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use axum::http::Method;
use serde_json::{Value, json};

use crate::proto::message::Role;

const DOCUMENT: &str = include_str!("openapi.json");

fn document() -> Value {
    // This cannot fail, because the file is compiled in, and a test parses it.
    serde_json::from_str(DOCUMENT).unwrap_or_default()
}

/// Returns the OpenAPI description for one kind of node.
///
/// The OpenAPI file covers both seeds and peers, and tags each operation with the kinds of node
/// that serve it. The result contains only the operations of this `role`.
pub fn description(role: Role) -> Value {
    let mut document = document();
    document["info"]["version"] = env!("CARGO_PKG_VERSION").into();

    // Generated clients would take 32 bits for an integer, in which no token or incarnation fits.
    widen_integers(&mut document);

    let tag = if role == Role::Seed { "seed" } else { "peer" };
    if let Some(tags) = document["tags"].as_array_mut() {
        tags.retain(|declared| declared["name"] == tag);
    }

    // Shared responses that are named after a status code apply to every operation.
    let shared = document["components"]["responses"].as_object().into_iter().flatten();
    let common_statuses: Vec<String> =
        shared.map(|(name, _)| name.clone()).filter(|name| name.parse::<u16>().is_ok()).collect();

    let Some(paths) = document["paths"].as_object_mut() else { return document };
    for operations in paths.values_mut().filter_map(Value::as_object_mut) {
        operations.retain(|_, operation| {
            operation["tags"].as_array().is_some_and(|tags| tags.iter().any(|name| name == tag))
        });
        for operation in operations.values_mut() {
            // Generators of clients make a class for each tag. With both tags, they would declare
            // the types of an operation twice.
            operation["tags"] = json!([tag]);

            let Some(answers) = operation["responses"].as_object_mut() else { continue };
            for status in &common_statuses {
                let answer = json!({ "$ref": format!("#/components/responses/{status}") });
                answers.entry(status.clone()).or_insert(answer);
            }
        }
    }

    // A path of the other kind of node has no operation left.
    paths.retain(|_, operations| operations != &json!({}));
    document
}

/// Gives each integer 64 bits. Without a format, generated clients take 32, in which no token or
/// incarnation fits.
fn widen_integers(part: &mut Value) {
    match part {
        Value::Array(items) => {
            for item in items {
                widen_integers(item);
            }
        }
        Value::Object(fields) => {
            for field in fields.values_mut() {
                widen_integers(field);
            }
            if fields.get("type").is_some_and(|kind| kind == "integer" || kind[0] == "integer") {
                fields.insert("format".to_owned(), "int64".into());
            }
        }
        _ => {}
    }
}

/// The input that an operation takes.
#[derive(Debug, Default)]
pub(crate) struct OperationInput {
    /// The names of its query parameters.
    pub query: BTreeSet<String>,
    /// Whether it takes a body.
    pub body: bool,
}

impl OperationInput {
    /// Reads the input of an operation in the `document`.
    fn of(operation: &Value, document: &Value) -> Self {
        let parameters = operation["parameters"].as_array().into_iter().flatten();
        let query = parameters
            .map(|parameter| resolve(parameter, document))
            .filter(|parameter| parameter["in"] == "query")
            .filter_map(|parameter| parameter["name"].as_str().map(str::to_owned));
        Self { query: query.collect(), body: operation.get("requestBody").is_some() }
    }
}

/// The part of the `document` to which `part` refers by `$ref`. Otherwise `part` itself.
fn resolve<'a>(part: &'a Value, document: &'a Value) -> &'a Value {
    match part["$ref"].as_str() {
        Some(name) => document.pointer(name.trim_start_matches('#')).unwrap_or(part),
        None => part,
    }
}

/// The input of each operation, by path and method.
type Operations = BTreeMap<String, BTreeMap<String, OperationInput>>;

static OPERATIONS: LazyLock<Operations> = LazyLock::new(read_operations);

fn read_operations() -> Operations {
    let document = document();
    let paths = document["paths"].as_object().into_iter().flatten();
    let by_pattern = paths.map(|(path, operations)| {
        let operations = operations.as_object().into_iter().flatten();
        let inputs = operations.map(|(method, operation)| {
            (method.to_uppercase(), OperationInput::of(operation, &document))
        });

        // Keys and names may contain slashes, so the router uses a wildcard, which OpenAPI cannot
        // express.
        let pattern = path.replace("{key}", "{*key}").replace("{name}", "{*name}");
        (pattern, inputs.collect())
    });
    by_pattern.collect()
}

/// Returns the input that an operation accepts. `path` is a route pattern, such as `/kvs/{*key}`.
pub(crate) fn takes(method: &Method, path: &str) -> Option<&'static OperationInput> {
    // HEAD is GET without a body.
    let method = if *method == Method::HEAD { &Method::GET } else { method };
    OPERATIONS.get(path)?.get(method.as_str())
}

/// The value of the header `Allow` for a path. None if no operation has that path.
pub(crate) fn allowed(path: &str) -> Option<String> {
    // Several patterns can fit. A path such as `/kvs/import` also names a key.
    let fitting = OPERATIONS.iter().filter(|(pattern, _)| fits(path, pattern));
    let methods: BTreeSet<&str> =
        fitting.flat_map(|(_, operations)| operations.keys().map(String::as_str)).collect();

    let methods: Vec<_> =
        methods.iter().map(|method| if *method == "GET" { "GET,HEAD" } else { method }).collect();
    (!methods.is_empty()).then(|| methods.join(","))
}

/// Whether a path fits the pattern of a route. `{name}` stands for one segment, and `{*name}` for
/// all remaining ones.
fn fits(path: &str, pattern: &str) -> bool {
    let mut segments = path.split('/');
    for wanted in pattern.split('/') {
        let is_match = if wanted.starts_with("{*") {
            segments.by_ref().count() > 0
        } else {
            segments.next().is_some_and(|segment| segment == wanted || wanted.starts_with('{'))
        };
        if !is_match {
            return false;
        }
    }
    segments.next().is_none()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_document_is_read_and_split_between_seeds_and_peers() {
        let paths = |role| description(role)["paths"].as_object().unwrap().clone();
        let (seed, peer) = (paths(Role::Seed), paths(Role::Peer));
        assert!(seed.contains_key("/topology") && !peer.contains_key("/topology"));
        assert!(peer.contains_key("/kvs") && !seed.contains_key("/kvs"));
        assert!(peer["/kvs"]["get"]["responses"]["401"]["$ref"].is_string());
        let kvs = takes(&Method::HEAD, "/kvs").unwrap();
        assert!(kvs.body && kvs.query.contains("prefix"));
        assert!(takes(&Method::PATCH, "/kvs").is_none());
    }

    #[test]
    fn a_path_allows_its_documented_methods() {
        assert_eq!(allowed("/kvs/a/b").unwrap(), "DELETE,GET,HEAD,PUT");
        assert_eq!(allowed("/kvs/import").unwrap(), "DELETE,GET,HEAD,POST,PUT");
        assert_eq!(allowed("/view/10.0.0.1:1/kvs").unwrap(), "GET,HEAD");
        assert_eq!(allowed("/nothing"), None);
    }

    #[test]
    fn each_integer_has_64_bits() {
        let text = description(Role::Peer).to_string();
        assert_eq!(text.matches("\"int64\"").count(), text.matches("\"integer\"").count());
    }
}
