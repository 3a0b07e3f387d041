//! Checks that a server lists the tokens whose rules contain unknown words. Only a restore can store such tokens.

use bytes::Bytes;
use lictor_core::api::acl::Token;
use lictor_core::api::snapshot::{self, Step};
use lictor_core::id::Index;
use lictor_core::rng::Rng;
use lictor_core::store::image::Encoder;

use super::{put, rule};
use crate::acl::tokens::set;
use crate::harness::cluster::Cluster;
use crate::harness::requests::with_token;
use crate::harness::{CheckOutcome, RngExt as _};

const RULE: &str = "acl/unknown-rules";
const SECRETS: [&str; 3] = ["a", "b", "c"];

pub(super) fn run(cluster: &mut Cluster, rng: &mut Rng) -> CheckOutcome {
    let (mut contents, mut expected) = (cluster.agents[0].store().contents(), Vec::new());
    for secret in SECRETS {
        let kind = *rng.pick(&["node", "namespace"]);
        let (id, rules) = (secret.to_owned(), rule("key", "", "write") + &rule(kind, "", "deny"));
        contents.tokens.push(Token { id, rules, create_index: Index(1), modify_index: Index(1), ..Token::default() });
        expected.extend((kind == "namespace").then_some(secret));
    }
    let store = contents.into_store().map_err(|why| violation!(RULE, "valid contents were rejected: {why:?}"))?;
    let (id, bytes) = (rng.uuid(), Encoder::new(Bytes::new(), store, 1 << 20).collect::<Vec<_>>().concat().into());
    for step in [Step::Piece { number: 0, bytes }, Step::Finish { pieces: 1 }] {
        cluster.must(0, snapshot::Request::Restore { id, step })?;
    }
    for secret in SECRETS {
        same!(RULE, cluster.call(0, with_token(secret, put("k")))?.err(), None, "a write that a known rule allows");
        cluster.must(0, set(secret, true))?;
        expected.retain(|other| *other != secret);
        let (index, tokens) = cluster.agents[0].view().misunderstood_tokens();
        let found: Vec<&str> = tokens.map(|token| token.id.as_str()).collect();
        same!(RULE, (index, &found), (cluster.agents[0].store().visible_index(), &expected), "the listed tokens");
    }
    Ok(())
}
