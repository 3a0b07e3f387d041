//! Tests of the key cache. The tests act as the driver and answer its fetches.

use std::sync::Arc;

use super::*;
use crate::config::Config;
use crate::id::PeerId;

const JWKS: &str =
    r#"{"keys": [{"kty": "OKP", "crv": "Ed25519", "x": "11qYAYKxCrfVS_7TyWQHOg7hcvPapiMlrwIaaPcHURo"}]}"#;

fn start(is_discovery: bool) -> (Context, KeyCache, KeyUrl) {
    let config = Config::new(PeerId::default(), "a", "10.0.0.1:8300".parse().unwrap());
    let source = KeyUrl { url: "https://issuer.test".to_owned(), ca_pem: String::new(), is_discovery };
    (Context::new(Arc::new(config), Instant::ZERO), KeyCache::default(), source)
}

fn fetches(cx: &mut Context) -> Vec<Fetch> {
    let outputs = std::iter::from_fn(|| cx.poll_output());
    outputs.filter_map(|output| if let Output::Fetch(fetch) = output { Some(fetch) } else { None }).collect()
}

/// Answers the only pending fetch and returns its URL.
fn answer(cx: &mut Context, cache: &mut KeyCache, body: &'static str) -> String {
    let [fetch] = <[Fetch; 1]>::try_from(fetches(cx)).unwrap();
    cache.handle_fetched(cx, fetch.id, Ok(body.into()));
    fetch.url
}

#[test]
fn callers_share_a_fetch_and_the_next_one_waits_for_the_pause() {
    let (mut cx, mut cache, source) = start(false);
    for _ in 0..3 {
        assert_eq!(cache.refresh(&mut cx, &source, Instant::ZERO), Refresh::Wait(Instant::ZERO + TIMEOUT));
    }
    answer(&mut cx, &mut cache, JWKS);
    assert_eq!(cache.refresh(&mut cx, &source, Instant::ZERO), Refresh::Done(Ok(())));
    let later = Instant::ZERO + PAUSE / 2;
    cx.now = later;
    assert_eq!(cache.refresh(&mut cx, &source, later), Refresh::Wait(Instant::ZERO + PAUSE));
    assert!(fetches(&mut cx).is_empty());
}

#[test]
fn request_that_needs_two_slow_fetches_fails_before_its_forwarder_gives_up() {
    let (mut cx, mut cache, source) = start(false);
    cache.refresh(&mut cx, &source, Instant::ZERO);
    let opened = Instant::from_millis(10);
    cx.now = Instant::from_millis(3_900);
    answer(&mut cx, &mut cache, JWKS);

    let Refresh::Wait(until) = cache.refresh(&mut cx, &source, opened) else { panic!("the first fetch is too old") };
    assert!(until < opened + cx.config.limits.forward_wait);
    cx.now = until;
    assert_eq!(cache.refresh(&mut cx, &source, opened), Refresh::Done(Err("no response within 6 s".to_owned())));
}

#[test]
fn old_keys_outlast_an_outage_of_the_issuer() {
    let (mut cx, mut cache, source) = start(false);
    cache.refresh(&mut cx, &source, Instant::ZERO);
    answer(&mut cx, &mut cache, JWKS);
    assert_eq!(cache.renew(&mut cx, &source, Instant::ZERO), None);
    let opened = Instant::ZERO + RENEW_AFTER;
    cx.now = opened;
    assert_eq!(cache.renew(&mut cx, &source, opened), Some(opened + TIMEOUT));
    let unanswered = fetches(&mut cx)[0].id;
    cx.now = opened + TIMEOUT;
    assert_eq!(cache.renew(&mut cx, &source, opened), None);
    let opened = cx.now + PAUSE;
    cx.now = opened;
    assert_eq!(cache.renew(&mut cx, &source, opened), None, "later logins do not wait");
    answer(&mut cx, &mut cache, "<html>");
    assert!(cache.get(cx.now, &source).is_some());
    let opened = cx.now + OUTAGE;
    cx.now = opened;
    assert_eq!(cache.renew(&mut cx, &source, opened), Some(opened + TIMEOUT), "the issuer may have recovered");
    assert!(!cache.handle_fetched(&mut cx, unanswered, Ok(JWKS.into())), "a very late answer is ignored");
    assert!(cache.get(Instant::ZERO + MAX_AGE, &source).is_none());
}

#[test]
fn keys_are_shared_when_they_change_and_keep_their_age() {
    let (mut cx, mut leader, source) = start(false);
    let mut follower = KeyCache::default();
    cx.set_time_of_day(MAX_AGE);
    for (body, is_shared) in [(JWKS, true), (JWKS, false), ("{}", false), (r#"{"keys": null}"#, true), (JWKS, true)] {
        let now = cx.now + PAUSE;
        cx.now = now;
        leader.refresh(&mut cx, &source, now);
        answer(&mut cx, &mut leader, body);
        let shared = leader.take_unshared();
        assert_eq!(shared.is_some(), is_shared, "{body}");
        if let Some(shared) = shared {
            leader.handle_shared(&cx, &shared, MAX_AGE / 2, true);
            follower.handle_shared(&cx, &shared, MAX_AGE / 2, false);
        }
        assert!(follower.get(now, &source).unwrap().is_same(leader.get(now, &source).unwrap()));
        assert!(follower.get(now + MAX_AGE / 2, &source).is_none());
    }
}

#[test]
fn discovery_provides_the_issuer_and_the_key_set() {
    let (mut cx, mut cache, source) = start(true);
    cache.refresh(&mut cx, &source, Instant::ZERO);
    let document = r#"{"issuer": "https://issuer.test", "jwks_uri": "https://issuer.test/keys"}"#;
    assert_eq!(answer(&mut cx, &mut cache, document), "https://issuer.test/.well-known/openid-configuration");
    assert_eq!(answer(&mut cx, &mut cache, JWKS), "https://issuer.test/keys");
    assert_eq!(cache.get(cx.now, &source).unwrap().issuer.as_deref(), Some("https://issuer.test"));
}

#[test]
fn logged_url_has_no_credentials() {
    assert_eq!(without_secrets("https://user:secret@issuer.test/keys?key=secret"), "https://issuer.test/keys");
}

#[test]
fn untrusted_certificate_suggests_the_ca_setting() {
    for (is_discovery, key) in [(false, "JWKSCACert"), (true, "OIDCDiscoveryCACert")] {
        let (mut cx, mut cache, source) = start(is_discovery);
        cache.refresh(&mut cx, &source, Instant::ZERO);
        let id = fetches(&mut cx)[0].id;
        cache.handle_fetched(&mut cx, id, Err("tls: the certificate is not trusted. Set ca_file".to_owned()));
        let Refresh::Done(Err(why)) = cache.refresh(&mut cx, &source, Instant::ZERO) else { panic!("no failure") };
        assert!(why.contains("not trusted") && why.ends_with(key) && !why.contains("ca_file"), "{why}");
        assert_eq!(with_remedy("connection refused".to_owned(), &source), "connection refused");
    }
}

#[test]
fn late_keys_serve_later_logins_unless_newer_ones_have_arrived() {
    for is_overtaken in [false, true] {
        let (mut cx, mut cache, source) = start(false);
        cache.refresh(&mut cx, &source, Instant::ZERO);
        let slow = fetches(&mut cx)[0].id;

        let opened = Instant::ZERO + TIMEOUT + PAUSE;
        cx.now = opened;
        cache.refresh(&mut cx, &source, opened);
        if is_overtaken {
            answer(&mut cx, &mut cache, r#"{"keys": []}"#);
        }

        cache.handle_fetched(&mut cx, slow, Ok(JWKS.into()));
        let late = KeySet::from_jwks(JWKS.as_bytes()).unwrap();
        assert_eq!(cache.get(cx.now, &source).unwrap().set.has_same_keys(&late), !is_overtaken);
    }
}
