//! Caveats: the reasons why an answer may differ from what its request asked for.
//!
//! An agent keeps a call's caveat beside the ordinary reply. [`Response`] cannot gain a variant, so a finished reply
//! carries its caveat in an [`Answer`], also between agents. A client never sees that wrapper: it gets the reply of its
//! request, and the caveat in the [`Extensions`].

use std::sync::Arc;

use super::cached::Answer;
use super::{Error, Extensions, Reply, Response};

/// A reason why an answer may differ from what its request asked for.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Caveat {
    /// The list of services comes from a server that ignores its filter.
    Unfiltered,
    /// The prepared query found nothing, but a failover datacenter failed with this error, and may have instances.
    FailoverFailed(Error),
}

impl Caveat {
    /// Wraps a response with this caveat.
    pub(crate) fn attach(self, response: Response) -> Response {
        Response::Cached(Answer::with_caveat(response, self))
    }

    /// Removes the caveat from a reply, if it has one.
    #[inline]
    pub(crate) fn detach(reply: &mut Reply) -> Option<Self> {
        let Ok(Response::Cached(answer)) = reply else { return None };
        let caveat = answer.caveat.take()?;
        let response = std::mem::replace(&mut answer.response, Arc::new(Response::Done(false)));
        *reply = Ok(Arc::unwrap_or_clone(response));
        Some(*caveat)
    }

    /// Turns a reply into the one for a caller that knows no caveats. Returns the extensions that report the caveat.
    ///
    /// An uncertain empty result becomes an error, so that it never looks as if a service did not exist.
    #[inline]
    pub(crate) fn resolve(reply: &mut Reply) -> Option<Extensions> {
        Some(match Self::detach(reply)? {
            Self::Unfiltered => Extensions::default().with_ignored_filter(),
            Self::FailoverFailed(error) => {
                Extensions::default().with_uncertain_result(std::mem::replace(reply, Err(error)).ok()?)
            }
        })
    }
}
