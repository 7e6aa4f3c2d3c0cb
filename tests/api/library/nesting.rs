//! The routes of a peer below a path of the program.

use rumormill::http::{Gate, Source, over_limits_of, peer_routes, serve};

use super::*;
use crate::support::http::send;

#[tokio::test]
async fn nested_routes_take_bodies_and_the_dashboard_stays_below_its_path() {
    let peer = rumormill::Setup::at("127.0.0.1:0").peer().await.unwrap();
    peer.ready().await.unwrap();
    let listener = bind(SocketAddr::from(ANY)).await.unwrap();
    let at = listener.local_addr().unwrap();
    let routes =
        axum::Router::new().nest("/cluster", peer_routes(peer.handle(), Default::default()));
    let (gate, over_limit) = (Gate::new(None, at.ip()), over_limits_of(&peer.handle()));
    tokio::spawn(serve(Source::Own(listener), routes, gate, over_limit, std::future::pending()));
    let ask = |request: &'static str, body: &str| {
        let body = body.to_owned();
        tokio::task::spawn_blocking(move || {
            send(at, request, &["Host: localhost"], body.as_bytes(), TIMEOUT).unwrap()
        })
    };
    assert_eq!(ask("PUT /cluster/kvs/k", r#"{"value": 1}"#).await.unwrap().status, 201);
    assert_eq!(ask("GET /cluster/kvs/k?versions=true", "").await.unwrap().status, 200);
    let long = format!("{{\"key\": \"long\", \"value\": \"{}\"}}\n", "x".repeat(600_000)).repeat(2);
    assert_eq!(ask("POST /cluster/kvs/import", &long).await.unwrap().status, 200);
    assert_eq!(ask("PUT /cluster/kvs/a/kvs/import", &long).await.unwrap().status, 413);
    assert_eq!(ask("POST /cluster/kvs/a/kvs/import", &long).await.unwrap().status, 413);
    assert!(
        ask("GET /cluster/openapi.json", "").await.unwrap().body.contains(r#"{"url":"/cluster"}"#)
    );
    assert!(
        ask("GET /cluster", "")
            .await
            .unwrap()
            .body
            .contains(r#"src="./cluster/dashboard/main.js""#)
    );
}
