//! Tests how a reload affects the watches in an agent's configuration.

use std::fs;

use lictor_tests::{Agent, until};
use serde_json::{Value, json};

#[test]
fn reload_lets_handlers_finish_and_repeats_no_event() {
    let directory = tempfile::tempdir().unwrap();
    let (path, config) = (directory.path().display(), directory.path().join("watches.json"));
    let read = |name: &str| fs::read_to_string(directory.path().join(name)).unwrap_or_default();
    let slow = format!("cd {path}; echo begin >> steps; until [ -e go ]; do sleep 0.05; done; echo end >> steps");
    let slow = json!({ "type": "key", "key": "/k", "handler": slow });
    let events = |file: &str| json!({ "type": "event", "name": "deploy", "handler": format!("cat >> {path}/{file}") });
    let configure = |watches: Value| fs::write(&config, json!({ "watches": watches }).to_string()).unwrap();
    configure(json!([slow, events("first")]));
    let agent = Agent::start(&["-dev".to_owned(), format!("-config-file={}", config.display())]);
    let fire = |file: &str| {
        let id = agent.ask("PUT", "/v1/event/fire/deploy", b"").json()["ID"].as_str().unwrap().to_owned();
        until("the event is delivered", || read(file).contains(&id).then_some(()));
        id
    };
    let reload = |watches: Value| {
        configure(watches);
        assert_eq!(agent.ask("PUT", "/v1/agent/reload", b"").status, 200);
    };
    until("the handler runs", || (read("steps") == "begin\n").then_some(()));
    let old = fire("first");

    reload(json!([events("first"), slow]));
    fire("first");
    reload(json!([events("second")]));
    fire("second");
    assert_eq!((read("first").matches(&old).count(), read("second").matches(&old).count()), (1, 0));

    fs::write(directory.path().join("go"), "").unwrap();
    until("the handler of the removed watch ends", || (read("steps") == "begin\nend\n").then_some(()));
}
