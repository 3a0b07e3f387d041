//! Generates certificate requests and responses, and checks how the receiver parses and validates them.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use lictor_core::api::{Call, agent};
use lictor_core::auto_encrypt::{Answer, CertificateRequest, Names};
use lictor_core::config::Config;
use lictor_core::id::PeerId;
use lictor_core::rng::Rng;
use lictor_core::time::Duration;

use crate::harness::{CheckOutcome, RngExt as _};

const RULE: &str = "certificates/messages";

/// Generates a normalized DNS name for a certificate request. The second value is `None` if a client agent may request
/// the name. Otherwise it is a substring of the expected error.
fn draw_name(rng: &mut Rng, domain: &str) -> (String, Option<&'static str>) {
    let long = |last: usize| format!("{}{}", format!("{}.", "a".repeat(63)).repeat(3), "b".repeat(last));
    let malformed = Some("not a valid DNS name");
    match rng.below(24) {
        0 => (format!("{}server.dc{}.{domain}", rng.pick(&["", "s1.", "a.b."]), rng.below(3)), Some("reserved")),
        1 => (format!("{}.dc1.{domain}", rng.pick(&["*", "s*r"])), Some("wildcard")),
        2 => ((*rng.pick(&["10.0.0.1", "fe80::1"])).to_owned(), Some("is an IP address")),
        3 => ((*rng.pick(&["", "a..b", ".a", "a b", "a/b", "caf\u{e9}"])).to_owned(), malformed),
        4 => ("a".repeat(64), malformed),
        5 => (long(62), malformed),
        6 | 7 => (long(61), None),
        8 | 9 => (format!("{}.{domain}", rng.pick(&["server", "server.a.dc1", "myserver.dc1", "dc1.server"])), None),
        10 | 11 => (format!("server.dc1.{}", rng.pick(&["other".to_owned(), format!("x{domain}")])), None),
        12 | 13 => (rng.pick(&["localhost".to_owned(), format!("client.dc1.{domain}")]).clone(), None),
        _ => (format!("_web-{}.example", rng.below(4)), None),
    }
}

/// Returns an equivalent spelling of a DNS name.
fn respell(rng: &mut Rng, name: &str) -> String {
    let name = if rng.one_in(3) { name.to_ascii_uppercase() } else { name.to_owned() };
    if rng.one_in(3) { name + "." } else { name }
}

/// Generates the names for a certificate request. Also returns the expected result of validating them: the normalized
/// DNS names, or a substring of the error.
fn draw_names(rng: &mut Rng, domain: &str) -> (Names, Result<BTreeSet<String>, &'static str>) {
    let (mut wanted, mut normal, mut problem) = (Names::default(), BTreeSet::new(), None);
    for _ in 0..rng.below(4) {
        let (name, flaw) = draw_name(rng, domain);
        wanted.dns.push(respell(rng, &name));
        problem = problem.or(flaw);
        normal.insert(name);
    }
    for _ in 0..*rng.pick(&[0, 0, 1, 1, 2, 2, 3, 3, 64, 65]) {
        wanted.ips.push(IpAddr::from([127, 0, 0, rng.below(4) as u8]));
    }
    if rng.one_in(8) {
        wanted.dns.resize(*rng.pick(&[64, 65]), "filler".to_owned());
        normal.insert("filler".to_owned());
    }
    let is_too_long = wanted.dns.len() > 64 || wanted.ips.len() > 64;
    (wanted, is_too_long.then_some("at most 64").or(problem).map_or(Ok(normal), Err))
}

/// Generates a client agent's certificate request, and checks how a server decodes and validates it.
pub(super) fn check_request(rng: &mut Rng) -> CheckOutcome {
    let domain = *rng.pick(&["consul", "lictor.example"]);
    let (wanted, expected) = draw_names(rng, domain);
    let mut config = Config::new(PeerId::numbered(9), "c1", SocketAddr::from(([10, 0, 0, 9], 8300)));
    let [agent_token, default_token] = ["agent", "default"].map(|token| rng.one_in(2).then_some(token));
    (config.acl.agent_token, config.acl.token) = (agent_token.map(str::to_owned), default_token.map(str::to_owned));
    let proofs: Vec<[u8; 32]> = (0..*rng.pick(&[0, 1, 64, 65])).map(|number| [number; 32]).collect();
    let key = [&[4], &rng.bytes::<64>()[..]].concat();
    let mut request = CertificateRequest::new(&config, wanted.clone(), key.clone(), proofs.clone());
    let flaw = rng.below(24);
    match flaw {
        0 => request.node.clear(),
        1 => request.key_proofs.resize(65, [0; 32]),
        2 => request.public_key.resize(*rng.pick(&[0, 64, 66]), 4),
        3 => request.public_key[0] = 2,
        _ => {}
    }
    let mut bytes = request.encode();
    if flaw == 4 {
        bytes.truncate(rng.below(bytes.len() as u64) as usize);
    }
    let received = CertificateRequest::decode(&bytes);
    require!(received.is_err() == (flaw <= 4), RULE, "a request with flaw {flaw} got {:?}", received.as_ref().err());
    let Ok(received) = received else { return Ok(()) };
    let is_intact = received.public_key == key && received.key_proofs == proofs[..proofs.len().min(64)];
    require!(is_intact, RULE, "the key or the key proofs of a request were changed");

    let token = agent_token.or(default_token).unwrap_or("anonymous").to_owned();
    let call = Call { token: Some(token), ..Call::new(agent::Request::AuthorizeCertificate("c1".to_owned())) };
    require!(received.authorization() == call, RULE, "expected {call:?}, but got {:?}", received.authorization());

    let found = received.names("dc1", &respell(rng, domain));
    let is_met = match (&found, &expected) {
        (Ok(found), Ok(normal)) => {
            let (mut dns, mut ips) = (normal.clone(), wanted.ips.iter().copied().collect::<BTreeSet<IpAddr>>());
            dns.extend(["localhost".to_owned(), format!("client.dc1.{domain}")]);
            ips.extend([IpAddr::from([127, 0, 0, 1]), IpAddr::from(Ipv6Addr::LOCALHOST)]);
            found.dns.iter().eq(&dns) && found.ips.iter().eq(&ips)
        }
        (Err(why), Err(part)) => why.contains(part),
        _ => false,
    };
    require!(is_met, "certificates/names", "{wanted:?} in {domain}: expected {expected:?}, but got {found:?}");
    Ok(())
}

/// Generates a server's answer to a certificate request, and checks that a client agent decodes it correctly. A
/// truncated answer must be rejected.
pub(super) fn check_answer(rng: &mut Rng) -> CheckOutcome {
    const YEAR: Duration = Duration::from_secs(8_760 * 3_600);
    let (answer, expected) = if rng.one_in(3) {
        let size = *rng.pick(&[1, 1_024, 1_025]);
        let shown = if size > 1_024 { format!("{}... ({size} bytes)", "x".repeat(1_024)) } else { "x".repeat(size) };
        (Answer::Refused("x".repeat(size)), Err(shown))
    } else {
        let (chain, lifetime) = (vec![rng.bytes::<32>().to_vec(); 2], rng.duration(Duration::ZERO, YEAR * 2));
        (Answer::Issued { chain: chain.clone(), lifetime }, Ok((chain, lifetime.min(YEAR))))
    };
    let bytes = answer.encode();
    let found = Answer::decode(&bytes);
    require!(found == expected, RULE, "{answer:?} was received as {found:?}");
    let found = Answer::decode(&bytes[..rng.below(bytes.len() as u64) as usize]);
    require!(found.as_ref().is_err_and(|why| why.contains("malformed")), RULE, "a part was received as {found:?}");
    Ok(())
}
