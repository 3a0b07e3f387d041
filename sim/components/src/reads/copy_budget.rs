//! Checks when a client agent creates a copy, and which copies it keeps when their memory is used up.

use lictor_core::api::{Call, ReadOptions, Request, catalog};
use lictor_core::id::Index;
use lictor_core::rng::Rng;

use crate::harness::cluster::{Cluster, Shape};
use crate::harness::requests::{blocking, instances, list, put, registration};
use crate::harness::{CheckOutcome, RngExt as _};

const SERVER: usize = 0;
const CLIENT: usize = 1;

/// How the client agent has obtained a result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Route {
    Forwarded,
    /// The agent began to transfer a whole copy.
    NewCopy,
    /// The agent asked only for the changes to its copy.
    KnownCopy,
}

/// Sends a read through the client agent, and returns the route of its first call to the server.
fn route(cluster: &mut Cluster, token: usize, request: &Request) -> Result<Option<Route>, String> {
    cluster.sent.clear();
    let id = cluster.send(CLIENT, Call { token: Some(token.to_string()), ..Call::new(request.clone()) });
    same!("copies/answers", cluster.wait(id)?.1.err(), None, "the error of {request:?}");

    Ok(cluster.forwards().next().map(|(_, forward)| match &forward.call.request {
        Request::Changes(read) if read.position.is_none() => Route::NewCopy,
        Request::Changes(_) => Route::KnownCopy,
        _ => Route::Forwarded,
    }))
}

/// Checks that reads by tag are forwarded until they have transferred 256 rows, and that an unknown name leaves no copy.
pub(super) fn creation(rng: &mut Rng) -> CheckOutcome {
    const RULE: &str = "copies/creation";
    const REPAYING_ROWS: u64 = 256;
    let mut cluster = Cluster::start(rng, Shape::of(1, 1), |_| {})?;
    let whole = instances(None, ReadOptions::default());
    for _ in 0..2 {
        same!(RULE, route(&mut cluster, 0, &whole)?, Some(Route::NewCopy), "the route for an unknown service");
    }

    let tagged = *rng.pick(&[15, 16, 17, 32]);
    for number in 0..40 {
        let mut instance = registration("external", "192.0.2.1", &number.to_string());
        let tags = (number < tagged).then(|| vec!["canary".to_owned()]);
        instance.service.iter_mut().for_each(|service| service.tags.clone_from(&tags));
        cluster.must(SERVER, catalog::Request::Register(instance))?;
    }
    let mut by_tag = whole.clone();
    if let Request::Catalog(catalog::Request::Service { tag, .. }) = &mut by_tag {
        *tag = Some("canary".to_owned());
    }

    let forwarded = (0..REPAYING_ROWS.div_ceil(tagged)).map(|_| Route::Forwarded);
    for (number, expected) in forwarded.chain([Route::NewCopy, Route::KnownCopy]).enumerate() {
        same!(RULE, route(&mut cluster, 1, &by_tag)?, Some(expected), "the route of read {number} of {tagged} rows");
    }
    for (token, first) in [(2, whole), (3, blocking(by_tag.clone(), Index(1), None))] {
        same!(RULE, route(&mut cluster, token, &first)?, Some(Route::NewCopy), "the route of {first:?}");
        same!(RULE, route(&mut cluster, token, &by_tag)?, Some(Route::KnownCopy), "the route after {first:?}");
    }
    Ok(())
}

/// Reads a large prefix with more tokens than have room for a copy. Checks that only a watched copy evicts another one,
/// and never another watched copy.
pub(super) fn eviction(rng: &mut Rng) -> CheckOutcome {
    use Route::{Forwarded, KnownCopy, NewCopy};
    const RULE: &str = "copies/eviction";
    let mut cluster = Cluster::start(rng, Shape::of(1, 1), |_| {})?;
    // Two copies use more than the 48 MiB for repeated reads, and three do not fit at all.
    for number in 0..256 {
        cluster.must(SERVER, put(&format!("app/{number}"), 100_000))?;
    }
    let read = list("app/", ReadOptions::default());
    let watch = blocking(read.clone(), Index(1), None);

    let steps = [
        (0, &read, Forwarded),
        (0, &read, NewCopy),
        (1, &watch, NewCopy),
        (2, &read, Forwarded),
        (2, &read, Forwarded),
        (0, &read, KnownCopy),
        (2, &watch, NewCopy),
        (3, &watch, NewCopy),
        (1, &watch, KnownCopy),
        (2, &watch, KnownCopy),
        (3, &watch, Forwarded),
    ];
    for (number, (token, request, expected)) in steps.into_iter().enumerate() {
        same!(RULE, route(&mut cluster, token, request)?, Some(expected), "the route in step {number}");
    }
    Ok(())
}
