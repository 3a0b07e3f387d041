//! Checks which tokens from the primary datacenter's token list a secondary datacenter refuses to store.

use std::sync::Arc;

use lictor_core::api::acl::Token;
use lictor_core::api::{Read, ReadMeta, Response};
use lictor_core::protocol::Protocol;
use lictor_core::rng::Rng;
use lictor_core::wire;

use crate::harness::CheckOutcome;
use crate::harness::cluster::{Cluster, Shape, millis};
use crate::harness::interceptor::MockServer;

/// Replicates invalid tokens, and tokens at and just above each size limit.
pub(crate) fn boundaries(rng: &mut Rng) -> CheckOutcome {
    let cluster = Cluster::start(rng, Shape::LONE.with_remote(), |config| {
        (config.acl.datacenter, config.acl.replication_token) = (Some("dc2".to_owned()), Some("unknown".to_owned()));
        // Protocol 9 is the last one that replicates the full token list, whose validation is the subject.
        config.protocol = Protocol::V9;
    })?;
    let token = |id: &str, rules: String| Token { id: id.to_owned(), rules, ..Token::default() };
    let mut cases: Vec<_> =
        [("", ""), ("manage", ""), ("unparsable", "{")].map(|(id, rules)| (token(id, rules.to_owned()), false)).into();
    let has_details = rng.one_in(4);
    for excess in [0, 1] {
        let size = excess + if has_details { 1 << 20 } else { 68 << 10 };
        let mut named = token(&format!("name-{excess}"), String::new());
        (named.name, named.details) = ("x".repeat(size), has_details.then(Box::default));
        named.name.truncate(2 * size - wire::size(&named));
        let commented = token(&format!("rules-{excess}"), "#".repeat((64 << 10) + excess));
        cases.extend([(named, excess == 0), (commented, excess == 0)]);
    }
    let mut mock = MockServer::new(cluster, 0, 1);
    mock.cluster.wait_until("replication requests the tokens", |cluster| cluster.forwards().next().is_some())?;
    let call = mock.expect_call("token replication")?;
    let value = cases.iter().map(|(token, _)| Arc::new(token.clone())).collect();
    mock.reply(&call, Ok(Response::Tokens(Read { meta: ReadMeta::default(), value })));
    mock.cluster.run(millis(500));
    for (Token { id, .. }, is_stored) in cases {
        same!(
            "limits/size",
            mock.cluster.agents[0].store().token(&id).is_some(),
            is_stored,
            "whether {id:?} is stored"
        );
    }
    Ok(())
}
