//! Checks the API's description against real answers. All other tests of this program pass each of
//! their answers to it.

use std::collections::BTreeSet;
use std::fs;
use std::sync::LazyLock;

use rumormill::http::description;
use rumormill::internals::proto::message::Role;
use serde_json::{Value, json};

use super::{Node, Nodes, ask, get, raw};

static DOCUMENTS: LazyLock<[Value; 2]> =
    LazyLock::new(|| [Role::Seed, Role::Peer].map(description));

/// The path as the description has it. An exact path takes precedence over one with a parameter.
fn described(document: &Value, path: &str) -> Option<String> {
    let parts = |path: &str| path.split('/').map(str::to_owned).collect::<Vec<_>>();
    let asked = parts(path.split('?').next()?);
    let is_of = |described: &&String| {
        let described = parts(described);
        let fits = |(part, asked): (&String, &String)| part == asked || part.starts_with('{');
        described.len() == asked.len() && described.iter().zip(&asked).all(fits)
    };
    let paths = document["paths"].as_object()?;
    let fitting = paths.keys().filter(is_of);
    fitting.min_by_key(|path| path.matches('{').count()).cloned()
}

fn resolved<'a>(document: &'a Value, mut what: &'a Value) -> &'a Value {
    while let Some(name) = what["$ref"].as_str() {
        let pointer = name.strip_prefix('#').unwrap();
        what = document.pointer(pointer).unwrap_or_else(|| panic!("{name} is not there"));
    }
    what
}

/// The answer to HEAD has no body.
fn is_unknown_path(status: u16, body: &str) -> bool {
    status == 404 && (body.contains("no such path") || body.is_empty())
}

/// The description that has a request's operation, and that operation.
fn operation_of(method: &str, path: &str) -> Option<(&'static Value, &'static Value)> {
    let method = if method == "HEAD" { "get" } else { &method.to_lowercase() };
    DOCUMENTS.iter().find_map(|document| {
        Some((document, document["paths"][described(document, path)?].get(method)?))
    })
}

/// Checks an event of a stream against the description. An empty `kind` is that of a message.
pub fn judge_event((method, path): (&str, &str), kind: &str, data: &Value) {
    let Some((document, operation)) = operation_of(method, path) else { return };
    let kind = if kind.is_empty() { "message" } else { kind };
    let schema = &operation["responses"]["200"]["content"]["text/event-stream"]["x-events"][kind];
    if let Err(why) = fits(document, schema, data) {
        panic!("{method} {path} has an event {kind} that is not described: {why} in {data}");
    }
}

/// Checks an answer against the description.
pub fn judge((method, path): (&str, &str), status: u16, head: &str, body: &str) {
    let Some((document, operation)) = operation_of(method, path) else { return };
    // The path exists only at the other kind of process.
    let is_elsewhere = is_unknown_path(status, body) || status == 405;
    if status == 0 || status == 431 || is_elsewhere {
        return;
    }
    let answer = &operation["responses"][status.to_string()];
    assert!(!answer.is_null(), "{method} {path} answers {status}, which is not described: {body}");
    if !head.contains("content-type: application/json") {
        return;
    }
    let schema = &resolved(document, answer)["content"]["application/json"]["schema"];
    let body: Value = serde_json::from_str(body).unwrap();
    if let Err(why) = fits(document, schema, &body) {
        panic!("{method} {path} answers {status} with what is not described: {why} in {body}");
    }
}

fn is_of_type(value: &Value, name: &Value) -> bool {
    match name.as_str() {
        Some("object") => value.is_object(),
        Some("array") => value.is_array(),
        Some("string") => value.is_string(),
        Some("integer") => value.is_u64() || value.is_i64(),
        Some("boolean") => value.is_boolean(),
        Some("null") => value.is_null(),
        other => panic!("{other:?} is no type that the description uses"),
    }
}

/// The part of JSON Schema that the description uses.
fn fits(document: &Value, schema: &Value, value: &Value) -> Result<(), String> {
    let schema = resolved(document, schema);
    for (keyword, rule) in schema.as_object().ok_or("nothing is described")? {
        let is_right = match keyword.as_str() {
            "type" => match rule {
                Value::Array(types) => types.iter().any(|name| is_of_type(value, name)),
                name => is_of_type(value, name),
            },
            "const" => value == rule,
            "enum" => rule.as_array().unwrap().contains(value),
            "not" => fits(document, rule, value).is_err(),
            "allOf" => {
                let mut all = rule.as_array().unwrap().iter();
                all.try_for_each(|schema| fits(document, schema, value))?;
                true
            }
            "oneOf" => {
                let all = rule.as_array().unwrap().iter();
                all.filter(|schema| fits(document, schema, value).is_ok()).count() == 1
            }
            "required" => {
                let names = rule.as_array().unwrap().iter().map(|name| name.as_str().unwrap());
                names.into_iter().all(|name| value.get(name).is_some())
            }
            "properties" | "additionalProperties" => {
                for (name, value) in value.as_object().into_iter().flatten() {
                    let rule = match schema["properties"].get(name) {
                        Some(rule) => rule,
                        None if schema["additionalProperties"] == false => {
                            return Err(format!("{name:?}"));
                        }
                        None if schema["additionalProperties"].is_object() => {
                            &schema["additionalProperties"]
                        }
                        None => continue,
                    };
                    fits(document, rule, value).map_err(|why| format!("{name}: {why}"))?;
                }
                true
            }
            "items" => {
                let mut items = value.as_array().into_iter().flatten();
                items.try_for_each(|item| fits(document, rule, item))?;
                true
            }
            "minItems" => value.as_array().unwrap().len() as u64 >= rule.as_u64().unwrap(),
            "maxItems" => value.as_array().unwrap().len() as u64 <= rule.as_u64().unwrap(),
            "minimum" => value.as_i64().is_none_or(|value| value >= rule.as_i64().unwrap()),
            "pattern" if rule == "^[0-9a-f]{64}$" => {
                let text = value.as_str().unwrap();
                text.len() == 64 && text.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'))
            }
            "description" | "examples" | "format" => true,
            other => panic!("{other} is nothing that the description uses"),
        };
        if !is_right {
            return Err(format!("{keyword} {rule}"));
        }
    }
    Ok(())
}

/// The paths of all routes in the code.
fn routes() -> BTreeSet<String> {
    let list =
        |dir: &str| fs::read_dir(format!("{}/src/{dir}", env!("CARGO_MANIFEST_DIR"))).unwrap();
    let files = ["http", "http/routes", "http/store"].into_iter().flat_map(list);
    let files = files.map(|file| file.unwrap().path()).filter(|file| file.is_file());
    let files = files.map(fs::read_to_string);
    let mut paths = BTreeSet::new();
    for text in files.map(Result::unwrap) {
        for call in text.split(".route(").skip(1) {
            paths.extend(
                call.trim_start()
                    .strip_prefix('"')
                    // A key may contain slashes, which the description cannot express.
                    .map(|rest| rest.split('"').next().unwrap().replace("{*", "{")),
            );
        }
    }
    paths
}

/// True if a process has this method at this path, whatever its answer.
fn is_served(node: &Node, method: &str, path: &str) -> bool {
    // A stream does not end, so only its head is requested.
    let is_stream = method == "GET" && ["/events", "/queries/q"].contains(&path);
    let method = if is_stream { "HEAD" } else { method };
    let (status, _, body) = raw(node, method, path, b"");
    assert!(status > 0, "{method} {path}");
    status != 405 && !is_unknown_path(status, &body)
}

#[test]
fn openapi_describes_exactly_the_served_routes() {
    let network = Nodes::with_peers(1);
    let peer = &network.peers[0];
    assert_eq!(ask(peer, "PUT", "/kvs/k", &json!({"value": 1})).0, 201);
    let routes = routes();
    assert!(routes.len() > 15 && routes.contains("/kvs/{key}"), "{routes:?}");
    let mut served = 0;
    let (address, id) = (peer.addr.to_string(), "0".repeat(64));
    for (node, role) in [(&network.seed, Role::Seed), (peer, Role::Peer)] {
        let (status, document) = get(node, "/openapi.json");
        assert_eq!((status, &document), (200, &description(role)));
        assert_eq!(document["openapi"], "3.1.0");
        let paths = document["paths"].as_object().unwrap();
        for path in routes.iter().chain(paths.keys()) {
            let parts = [
                ("{address}", address.as_str()),
                ("{key}", "k"),
                ("{query}", "q"),
                ("{file}", "main.js"),
                ("{id}", &id),
            ];
            let real =
                parts.iter().fold(path.clone(), |path, (name, part)| path.replace(name, part));
            for method in ["GET", "PUT", "POST", "DELETE", "PATCH"] {
                // For other methods, `export` and `import` are names of keys like any other.
                let is_key = ["/kvs/export", "/kvs/import"].contains(&path.as_str());
                let places = [path.as_str(), if is_key { "/kvs/{key}" } else { path }];
                let method_name = method.to_lowercase();
                let is_described =
                    places.iter().any(|path| !document["paths"][*path][&method_name].is_null());
                let is_served = is_served(node, method, &real);
                assert_eq!(is_served, is_described, "{method} {path} of a {role:?}");
                served += usize::from(is_served);
            }
        }
    }
    assert!(served > 60, "{served}");
}

/// Each reference has a target, and each operation has its own name.
#[test]
fn the_openapi_document_is_consistent() {
    for document in DOCUMENTS.iter() {
        let text = document.to_string();
        for reference in text.split("\"$ref\":\"#").skip(1) {
            let pointer = reference.split('"').next().unwrap();
            assert!(document.pointer(pointer).is_some(), "{pointer}");
        }
        let paths = document["paths"].as_object().unwrap();
        let mut names = BTreeSet::new();
        for (path, operations) in paths {
            for operation in operations.as_object().unwrap().values() {
                let name = operation["operationId"].as_str().unwrap();
                assert!(names.insert(name), "{name} is there twice");
                let parameters = operation["parameters"].as_array().into_iter().flatten();
                let named = parameters.map(|parameter| resolved(document, parameter));
                let named = named.filter(|parameter| parameter["in"] == "path").count();
                assert_eq!(named, path.matches('{').count(), "{name}");
            }
        }
    }
}

/// Generators make no class of an object that has both its own fields and alternatives.
#[test]
fn no_object_of_the_description_has_fields_beside_alternatives() {
    fn check(part: &Value) {
        let has_alternatives = part.get("oneOf").or(part.get("anyOf")).is_some();
        assert!(!(has_alternatives && part.get("properties").is_some()), "{part}");
        part.as_array().into_iter().flatten().for_each(check);
        part.as_object().into_iter().flat_map(|fields| fields.values()).for_each(check);
    }
    DOCUMENTS.iter().for_each(check);
}

/// A generated TypeScript client declares the types of an operation once for each tag, and then does not compile.
#[test]
fn each_operation_has_one_tag() {
    for (document, tag) in DOCUMENTS.iter().zip(["seed", "peer"]) {
        for (path, operations) in document["paths"].as_object().unwrap() {
            for operation in operations.as_object().unwrap().values() {
                assert_eq!(operation["tags"], json!([tag]), "{path}");
            }
        }
    }
}

/// A generated client refuses a request that the description excludes.
#[test]
fn the_description_admits_lists_of_topics_and_each_form_of_a_ttl() {
    let network = Nodes::with_peers(1);
    let peer = &network.peers[0];
    let (document, messages) = operation_of("GET", "/gossip").unwrap();
    let mut parameters = messages["parameters"].as_array().unwrap().iter();
    let topic = parameters.find(|parameter| parameter["name"] == "topic").unwrap();
    assert_eq!(topic["schema"]["type"], "array");

    for ttl in ["7days", "1h 30m", "1.5h", "86400000ms"] {
        assert!(ask(peer, "PUT", "/kvs/k", &json!({"value": 1, "ttl": ttl})).0 < 300, "{ttl}");
        assert_eq!(fits(document, &document["components"]["schemas"]["Ttl"], &json!(ttl)), Ok(()));
    }
}

/// Generated clients rename or convert the fields that a schema declares, and metadata has to come back unchanged.
#[test]
fn metadata_is_described_as_opaque() {
    let schema = &description(Role::Peer)["components"]["schemas"]["Metadata"];
    assert_eq!((schema.get("properties"), &schema["additionalProperties"]), (None, &json!(true)));
}
