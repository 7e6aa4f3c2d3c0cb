//! Gives all routes one type. axum compiles its services anew for each type of handler, so routes
//! use these functions and not those of `axum::routing`. `merge` joins the methods of one path.

use std::pin::Pin;
use std::sync::Arc;

use axum::extract::Request;
use axum::handler::Handler;
use axum::response::Response;
use axum::routing::{self, MethodFilter, MethodRouter};

type Answering = Pin<Box<dyn Future<Output = Response> + Send>>;

/// A handler for a router with the state `S`.
#[derive(Clone)]
pub(crate) struct AnyHandler<S>(Arc<dyn Fn(Request, S) -> Answering + Send + Sync>);

impl<S> AnyHandler<S> {
    fn new<T>(handler: impl Handler<T, S>) -> Self {
        Self(Arc::new(move |request, state| Box::pin(handler.clone().call(request, state))))
    }
}

impl<S: RouterState> Handler<(), S> for AnyHandler<S> {
    type Future = Answering;

    fn call(self, request: Request, state: S) -> Answering {
        (self.0)(request, state)
    }
}

/// The bounds that axum has for the state of a router.
pub(crate) trait RouterState: Clone + Send + Sync + 'static {}

impl<S: Clone + Send + Sync + 'static> RouterState for S {}

/// Also serves HEAD.
pub(crate) fn get<T, S: RouterState>(handler: impl Handler<T, S>) -> MethodRouter<S> {
    routing::on(MethodFilter::GET, AnyHandler::new(handler))
}

pub(crate) fn put<T, S: RouterState>(handler: impl Handler<T, S>) -> MethodRouter<S> {
    routing::on(MethodFilter::PUT, AnyHandler::new(handler))
}

pub(crate) fn post<T, S: RouterState>(handler: impl Handler<T, S>) -> MethodRouter<S> {
    routing::on(MethodFilter::POST, AnyHandler::new(handler))
}

pub(crate) fn patch<T, S: RouterState>(handler: impl Handler<T, S>) -> MethodRouter<S> {
    routing::on(MethodFilter::PATCH, AnyHandler::new(handler))
}

pub(crate) fn delete<T, S: RouterState>(handler: impl Handler<T, S>) -> MethodRouter<S> {
    routing::on(MethodFilter::DELETE, AnyHandler::new(handler))
}

/// Gives the common type to a handler that serves any method.
pub(crate) fn fallback<T>(handler: impl Handler<T, ()>) -> AnyHandler<()> {
    AnyHandler::new(handler)
}
