//! Example tests of the store's tokens.

use lictor_core::acl::Policy;
use lictor_core::api::acl::{Kind, Token};
use lictor_core::store::{Command, Store, acl};

#[test]
fn unparsable_rules_allow_nothing() {
    assert!(Policy::parse("key {").is_err());
    let mut store = Store::default();
    let token = Token { id: "t".to_owned(), kind: Kind::Client, rules: "key {".to_owned(), ..Token::default() };
    store.apply(store.index().next(), Command::Acl(acl::Command::Set(token))).response.unwrap();

    assert!(!store.authority(Some("t"), true).unwrap().may_read_key(b"x"));
}
