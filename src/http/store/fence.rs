//! The query parameters with which a request to the store names the claim that it depends on.

use crate::http::answer::{ApiError, bad};
use crate::http::routes::claims::token_of;
use crate::node::Store;
use crate::proto::base::sorted::SortedMap;
use crate::proto::machine::claims::HeldName;
use crate::proto::message::claims::FencingToken;

/// The grant of `?claim=` and `&token=`, if the request names one.
pub struct Fence(Option<HeldName>);

impl Fence {
    /// Removes its parameters from a query.
    pub fn take(parameters: &mut SortedMap<String, String>) -> Result<Self, ApiError> {
        match (parameters.remove("claim"), token_of(parameters)?) {
            (None, None) => Ok(Self(None)),
            (Some(name), Some(token)) => {
                Ok(Self(Some(HeldName { name: name.into(), token: FencingToken(token) })))
            }
            _ => Err(bad(
                "claim and token go together: the name that is held, and the token of its grant",
            )),
        }
    }

    pub fn names_claim(&self) -> bool {
        self.0.is_some()
    }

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
