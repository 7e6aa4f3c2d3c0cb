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

#[tokio::test]
async fn nested_routers_refuse_a_navigation_and_share_the_programs_that_answer() {
    use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};

    let peer = rumormill::Setup::at("127.0.0.1:0").peer().await.unwrap();
    peer.ready().await.unwrap();
    let listener = bind(SocketAddr::from(ANY)).await.unwrap();
    let (at, routes) =
        (listener.local_addr().unwrap(), || peer_routes(peer.handle(), Default::default()));
    let routes = axum::Router::new().nest("/one", routes()).nest("/two", routes());
    let (gate, over_limit) = (Gate::new(None, at.ip()), over_limits_of(&peer.handle()));
    tokio::spawn(serve(Source::Own(listener), routes, gate, over_limit, std::future::pending()));
    let open = async |request: &str, header: &str| {
        let mut stream = tokio::net::TcpStream::connect(at).await.unwrap();
        stream
            .write_all(format!("{request} HTTP/1.0\r\nHost: localhost\r\n{header}\r\n").as_bytes())
            .await
            .unwrap();
        BufReader::new(stream).lines()
    };
    let mut navigation = open("GET /one/queries/load", "Sec-Fetch-Mode: navigate\r\n").await;
    assert!(navigation.next_line().await.unwrap().unwrap().contains(" 403 "));
    let mut programs = Vec::new();
    for request in ["GET /one/queries/load", "GET /two/queries/uptime"] {
        let mut program = open(request, "").await;
        while program.next_line().await.unwrap().unwrap() != "event: serving" {}
        programs.push(program);
    }
    let _asker = open("POST /two/queries/load?timeout=1h", "").await;
    let gets_query =
        async { while !programs[0].next_line().await.unwrap().unwrap().contains("left_ms") {} };
    timeout(TIMEOUT, gets_query).await.unwrap();
}
