//! The query parameters with which a request to the store names the claim that it depends on.

use axum::extract::FromRequestParts;
use axum::http::request::Parts;

use super::answer::{ApiError, bad, parameters_of};
use super::claims::token_of;
use crate::node::Store;
use crate::proto::machine::claims::HeldName;
use crate::proto::message::claims::FencingToken;

/// The grant of `?claim=` and `&token=`, if the request names one.
pub struct Fence(Option<HeldName>);

impl<S: Sync> FromRequestParts<S> for Fence {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, ApiError> {
        let mut parameters = parameters_of(&parts.uri)?;
        match (parameters.remove("claim"), token_of(&mut parameters)?) {
            (None, None) => Ok(Self(None)),
            (Some(name), Some(token)) => {
                Ok(Self(Some(HeldName { name: name.into(), token: FencingToken(token) })))
            }
            _ => Err(bad(
                "claim and token go together: the name that is held, and the token of its grant",
            )),
        }
    }
}

impl Fence {
    /// The store that serves the request only while the grant lasts, as [`Claim::store`](crate::Claim::store) does.
    pub fn around(&self, store: Store) -> Store {
        match &self.0 {
            Some(held) => store.for_holder(held.clone()),
            None => store,
        }
    }

    /// Refuses a request that cannot depend on a claim, if it names one.
    pub fn refuse(&self, request: &str) -> Result<(), ApiError> {
        match self.0 {
            Some(_) => {
                Err(bad(format!("{request} cannot depend on a claim; leave out claim and token")))
            }
            None => Ok(()),
        }
    }
}
