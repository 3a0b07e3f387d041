//! Checks a server's warnings about the tokens in a restored snapshot.

use bytes::Bytes;
use lictor_core::acl::Policy;
use lictor_core::api::acl::{ANONYMOUS, Kind, Token};
use lictor_core::api::snapshot::{self, Step};
use lictor_core::config::Config;
use lictor_core::id::Index;
use lictor_core::io::{Input, Notice, ServerEvent};
use lictor_core::rng::Rng;
use lictor_core::store::Contents;
use lictor_core::store::image::Encoder;
use uuid::Uuid;

use crate::harness::cluster::Cluster;
use crate::harness::peers::{self, US, secs};
use crate::harness::{CheckOutcome, RngExt as _};

const RULE: &str = "acl/token-warnings";

/// The secret of the initial management token.
const ROOT: &str = "root";

/// Valid rules, and invalid rules that another release might have accepted.
const RULES: [&str; 4] = ["", r#"key "" { policy = "read" }"#, r#"key "" { policy = "maybe" }"#, "key {"];

/// A warning about unparsable rules: the token's name, its modify index and the parse error.
type Flaw = (String, Index, String);

/// Draws the tokens of a snapshot, sorted by secret. Each built-in token may be missing.
fn draw_tokens(rng: &mut Rng) -> Vec<Token> {
    let mut tokens = Vec::new();
    for (id, created) in [ANONYMOUS, "b", "c", ROOT].into_iter().zip(1..) {
        if matches!(id, ANONYMOUS | ROOT) && rng.one_in(2) {
            continue;
        }
        tokens.push(Token {
            id: id.to_owned(),
            name: format!("token {created}"),
            kind: if id == ROOT || rng.one_in(4) { Kind::Management } else { Kind::Client },
            rules: (*rng.pick(&RULES)).to_owned(),
            create_index: Index(created),
            modify_index: Index(rng.between(4, 5)),
            ..Token::default()
        });
    }
    tokens
}

/// Returns the expected warning about a token's rules. A management token's rules are ignored.
fn flaw(token: &Token) -> Option<Flaw> {
    let error = Policy::parse_as(&token.rules, token.syntax).err()?;
    (token.kind == Kind::Client).then(|| (token.name.clone(), token.modify_index, error.0))
}

/// Restores a snapshot that contains only `tokens`.
fn restore(cluster: &mut Cluster, id: Uuid, tokens: Vec<Token>) -> CheckOutcome {
    let contents = Contents { index: Index(5), tokens, ..Contents::default() };
    let store = contents.into_store().expect("the drawn tokens should be consistent");
    let bytes = Encoder::new(Bytes::new(), store, 1 << 20).collect::<Vec<_>>().concat().into();
    for step in [Step::Piece { number: 0, bytes }, Step::Finish { pieces: 1 }] {
        let reply = cluster.try_call(US, snapshot::Request::Restore { id, step });
        require!(matches!(reply, Some(Ok(_))), RULE, "a step of a restore returned {reply:?}");
    }
    Ok(())
}

/// Waits for the leader to create the built-in tokens, and checks the warnings since the previous call.
fn check(cluster: &mut Cluster, is_recreated: bool, flaws: &[Flaw]) -> CheckOutcome {
    cluster.run(secs(3));
    // The leader reports a stored token in the next batch.
    cluster.feed(US, Input::Timeout);
    for id in [ANONYMOUS, ROOT] {
        require!(cluster.us().store().token(id).is_some(), RULE, "the built-in token {id:?} is missing");
    }
    let (mut recreations, mut reported) = (0, Vec::new());
    for (.., notice) in cluster.notices.drain(..) {
        match notice {
            Notice::Servers(ServerEvent::InitialTokenCreated) => recreations += 1,
            Notice::UselessToken { name, index, reason } => reported.push((name, index, reason)),
            _ => {}
        }
    }
    same!(RULE, recreations, usize::from(is_recreated), "the warnings about a recreated management token");
    same!(RULE, reported.as_slice(), flaws, "the warnings about unparsable rules");
    Ok(())
}

/// Restores random snapshots. The server must warn once whenever it recreates the initial management token, and once
/// for each new version of a token with unparsable rules. The first start must cause neither warning.
pub(super) fn restores(rng: &mut Rng) -> CheckOutcome {
    let mut config = Config { bootstrap: Some(peers::voters(&[US])), ..peers::server(US) };
    (config.acl.datacenter, config.acl.refuses_openly) = (Some("dc1".to_owned()), rng.one_in(2));
    (config.acl.master_token, config.acl.token) = (Some(ROOT.to_owned()), Some(ROOT.to_owned()));
    let mut cluster = Cluster::single(&config, rng);
    check(&mut cluster, false, &[])?;
    let mut known: Vec<Flaw> = Vec::new();
    for number in 1..=4 {
        let tokens = draw_tokens(rng);
        let is_recreated = tokens.iter().all(|token| token.id != ROOT);
        let flaws: Vec<Flaw> = tokens.iter().filter_map(flaw).collect();
        let mut unreported = flaws.clone();
        unreported.retain(|(name, index, _)| !known.iter().any(|old| old.0 == *name && old.1 == *index));
        restore(&mut cluster, Uuid::from_u128(number), tokens)?;
        check(&mut cluster, is_recreated, &unreported)?;
        known = flaws;
    }
    Ok(())
}
