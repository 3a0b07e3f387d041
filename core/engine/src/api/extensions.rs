//! The opaque value that travels beside a call and its reply.

use super::audit::Attribution;
use super::{Response, ServiceUpdate};

/// Additional data beside a [`Call`](super::Call) or a [`Reply`](super::Reply), whose types cannot gain fields.
///
/// A driver passes the value on without looking into it. A driver that drops it still gets the ordinary reply to each
/// call, but cannot [update a service](ServiceUpdate). An empty value allocates nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Extensions(Option<Box<Fields>>);

/// The contents of [`Extensions`] that are not empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Fields {
    // Beside a call.
    is_audited: bool,
    service_update: Option<Box<ServiceUpdate>>,

    // Beside a reply.
    attribution: Option<Attribution>,
    has_discarded_history: bool,
    has_ignored_filter: bool,
    uncertain_result: Option<UncertainResult>,
}

/// The empty result of a prepared query.
#[derive(Clone, Debug, PartialEq)]
struct UncertainResult(Response);

/// An empty result contains no floating-point numbers.
impl Eq for UncertainResult {}

impl Extensions {
    /// Returns whether the value carries nothing.
    #[must_use]
    #[inline]
    pub const fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Marks a call as audited, so that its reply has an [`attribution`](Self::attribution).
    #[must_use]
    pub fn audited(self) -> Self {
        self.with(|fields| fields.is_audited = true)
    }

    /// Returns whether a call is [audited](Self::audited).
    #[must_use]
    #[inline]
    pub fn is_audited(&self) -> bool {
        self.0.as_ref().is_some_and(|fields| fields.is_audited)
    }

    /// Turns a call with [`ServiceUpdate::request`] into that update. Any other call ignores the update.
    #[must_use]
    pub fn with_service_update(self, update: ServiceUpdate) -> Self {
        self.with(|fields| fields.service_update = Some(Box::new(update)))
    }

    /// Returns the update of a service that a call makes.
    #[must_use]
    #[inline]
    pub fn service_update(&self) -> Option<&ServiceUpdate> {
        self.0.as_ref()?.service_update.as_deref()
    }

    pub(crate) fn into_service_update(self) -> Option<Box<ServiceUpdate>> {
        self.0?.service_update
    }

    /// Adds the attribution to the reply of an audited call.
    #[must_use]
    pub fn with_attribution(self, attribution: Attribution) -> Self {
        self.with(|fields| fields.attribution = Some(attribution))
    }

    /// Returns which token an audited call was checked against.
    #[must_use]
    pub fn attribution(&self) -> Option<Attribution> {
        self.0.as_ref()?.attribution
    }

    pub(crate) fn with_discarded_history(self) -> Self {
        self.with(|fields| fields.has_discarded_history = true)
    }

    /// Returns whether a successful write changed too many keys to record, so that the affected prefixes have lost
    /// their whole history.
    #[must_use]
    #[inline]
    pub fn has_discarded_history(&self) -> bool {
        self.0.as_ref().is_some_and(|fields| fields.has_discarded_history)
    }

    pub(crate) fn with_ignored_filter(self) -> Self {
        self.with(|fields| fields.has_ignored_filter = true)
    }

    /// Returns whether a list of services may be unfiltered, because its server runs release 0.4.0 or earlier.
    #[must_use]
    #[inline]
    pub fn has_ignored_filter(&self) -> bool {
        self.0.as_ref().is_some_and(|fields| fields.has_ignored_filter)
    }

    pub(crate) fn with_uncertain_result(self, response: Response) -> Self {
        self.with(|fields| fields.uncertain_result = Some(UncertainResult(response)))
    }

    /// Returns the empty result of a prepared query that has failed only because a failover datacenter did not answer.
    /// The HTTP API sends this result with a warning, instead of the error.
    #[must_use]
    #[inline]
    pub fn uncertain_result(&self) -> Option<&Response> {
        self.0.as_ref()?.uncertain_result.as_ref().map(|result| &result.0)
    }

    fn with(mut self, set: impl FnOnce(&mut Fields)) -> Self {
        set(self.0.get_or_insert_default());
        self
    }
}
