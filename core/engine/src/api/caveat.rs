//! Caveats: the reasons why an answer may differ from what its request asked for.
//!
//! An agent keeps a call's caveat beside the ordinary reply. A finished reply carries its caveat in an [`Answer`], which
//! is also the encoding between agents. A client never sees that wrapper: it gets a [`Completion`] with the reply of its
//! request.

use std::sync::Arc;

use super::cached::Answer;
use super::{Completion, Error, Reply, Response};

/// A reason why an answer may differ from what its request asked for.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Caveat {
    /// The list of services comes from a server that ignores its filter. Only a relaying server of 0.7.0 reports this.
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

    /// Converts a reply that may have a caveat into the form for a client.
    ///
    /// An uncertain empty result becomes an error, so that it never looks as if a service did not exist.
    #[inline]
    pub(crate) fn resolve(mut reply: Reply) -> Completion {
        match Self::detach(&mut reply) {
            Some(Self::FailoverFailed(error)) => {
                Completion { uncertain_result: reply.ok().map(Box::new), ..Err(error).into() }
            }
            Some(Self::Unfiltered) => {
                Err(Error::NotYet { behind: vec!["a server is too old to filter the list of services".to_owned()] })
                    .into()
            }
            None => reply.into(),
        }
    }
}
