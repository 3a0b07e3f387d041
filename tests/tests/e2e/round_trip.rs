//! Property tests for write-then-read round trips. Every writable object must read back exactly as it was written,
//! because tools such as Terraform depend on this.

use std::time::{SystemTime, UNIX_EPOCH};

use lictor_core::rng::Rng;
use lictor_tests::Agent;
use serde_json::{Map, Value, json};

use super::acl::{ROOT, ask, wait_for_tokens};
use super::ui::GUARDED;

const ROUNDS: u64 = 20;

/// A seeded generator of random field values.
struct Draw(Rng);

impl Draw {
    fn number(&mut self, below: u64) -> u64 {
        self.0.below(below)
    }

    fn flag(&mut self) -> bool {
        self.number(2) == 0
    }

    fn of(&mut self, characters: &str, length: u64) -> String {
        let characters: Vec<char> = characters.chars().collect();
        (0..length).map(|_| characters[self.number(characters.len() as u64) as usize]).collect()
    }

    fn name(&mut self) -> String {
        self.of("abcdefghijklmnopqrstuvwxyz", 10)
    }

    fn text(&mut self) -> String {
        self.of("aZ9 <&\"\\\n/é世", 8)
    }

    /// Returns a UUID in mixed case.
    fn uuid(&mut self) -> String {
        [8, 4, 4, 4, 12].map(|length| self.of("123456789abcdefABCDEF", length)).join("-")
    }

    /// Returns one to four items, in no particular order.
    fn list(&mut self, item: impl Fn(&mut Self) -> Value) -> Value {
        (0..=self.number(4)).map(|_| item(self)).collect()
    }

    fn names(&mut self) -> Value {
        self.list(|draw| draw.name().into())
    }

    fn meta(&mut self) -> Value {
        (0..=self.number(3)).map(|_| (self.name(), self.text().into())).collect::<Map<_, _>>().into()
    }

    fn seconds(&mut self) -> String {
        format!("{}s", 10 + self.number(50))
    }

    /// Returns a timestamp a few hours in the future, in a random time zone.
    fn expiry(&mut self) -> String {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs();
        let (zone, ahead) = [("Z", 0), ("+02:00", 7200), ("-09:30", -34_200), ("+00:00", 0)][self.number(4) as usize];
        let local = (now + 3600 + self.number(36_000)).saturating_add_signed(ahead);
        let utc = humantime::format_rfc3339_seconds(UNIX_EPOCH + std::time::Duration::from_secs(local)).to_string();
        format!("{}{}{zone}", utc.trim_end_matches('Z'), ["", ".5", ".123456"][self.number(3) as usize])
    }

    fn identities(&mut self, object: &mut Value) {
        object["ServiceIdentities"] =
            self.list(|draw| json!({ "ServiceName": draw.name(), "Datacenters": draw.names() }));
        object["NodeIdentities"] = self.list(|draw| json!({ "NodeName": draw.name(), "Datacenter": draw.name() }));
    }

    /// Returns the service fields that the agent API and the catalog API have in common.
    fn service(&mut self) -> Value {
        json!({
            "ID": self.name(), "Tags": self.names(), "Address": "10.0.0.9", "Port": 1 + self.number(65_535), "Meta": self.meta(),
            "EnableTagOverride": self.flag(), "Weights": { "Passing": 1 + self.number(9), "Warning": self.number(9) },
            "TaggedAddresses": { self.name(): { "Address": "10.0.0.8", "Port": 1 + self.number(65_535) } },
        })
    }
}

/// Asserts that `found` has every field of `sent` with the same value, and that lists have the same order.
fn assert_contains(found: &Value, sent: &Value, path: &str) {
    match (found, sent) {
        (Value::Object(_), Value::Object(fields)) => {
            fields.iter().for_each(|(name, sent)| assert_contains(&found[name], sent, &format!("{path}.{name}")));
        }
        (Value::Array(found), Value::Array(sent)) if found.len() == sent.len() => {
            found.iter().zip(sent).for_each(|(found, sent)| assert_contains(found, sent, &format!("{path}[]")));
        }
        _ => assert_eq!(found, sent, "{path}"),
    }
}

struct Api(Agent);

impl Api {
    fn call(&self, method: &str, path: &str, body: &Value) -> Value {
        let answer = ask(
            &self.0,
            ROOT,
            method,
            &format!("/v1/{path}"),
            &if body.is_null() { String::new() } else { body.to_string() },
        );
        assert_eq!(answer.status, 200, "{method} {path} {body}: {}", answer.text());
        serde_json::from_str(answer.text()).unwrap_or_default()
    }

    fn put(&self, path: &str, body: &Value) -> Value {
        self.call("PUT", path, body)
    }

    fn get(&self, path: &str) -> Value {
        self.call("GET", path, &Value::Null)
    }

    /// Creates a token, policy or role, reads it, writes it back, and checks each response. Returns its ID.
    fn acl_record(&self, kind: &str, id_field: &str, sent: &Value) -> String {
        let created = self.put(&format!("acl/{kind}"), sent);
        let id = created[id_field].as_str().unwrap();
        let path = format!("acl/{kind}/{}", id.to_lowercase());
        let read = self.get(&path);
        for found in [&created, &read, &self.put(&path, &read), &self.get(&format!("acl/{kind}/{}", id.to_uppercase()))]
        {
            assert_contains(found, sent, kind);
        }
        id.to_owned()
    }
}

/// Starts one agent, and runs the property test `property` against it once for each seed.
fn check(property: fn(&Api, &mut Draw)) {
    let guarded = GUARDED.replace(super::ui::ROOT, ROOT);
    let api = Api(Agent::start(&["-dev", "-node=n", &guarded]));
    wait_for_tokens(&api.0);
    for seed in 0..ROUNDS {
        println!("seed {seed}");
        property(&api, &mut Draw(Rng::seeded(seed)));
    }
}

#[test]
fn tokens_policies_and_roles() {
    check(|api, draw| {
        let policies = draw.list(|draw| {
            let rules = format!("# {}\r\nkey \"{}\" {{ policy = \"read\" }}\n\n", draw.name(), draw.name());
            let policy =
                json!({ "Name": draw.name(), "Description": draw.text(), "Rules": rules, "Datacenters": draw.names() });
            json!({ "ID": api.acl_record("policy", "ID", &policy), "Name": policy["Name"] })
        });
        let roles = draw.list(|draw| {
            let mut role = json!({ "Name": draw.name(), "Description": draw.text(), "Policies": policies });
            draw.identities(&mut role);
            json!({ "ID": api.acl_record("role", "ID", &role) })
        });
        let mut token = json!({
            "AccessorID": draw.uuid(), "SecretID": draw.uuid(), "Description": draw.text(), "Policies": policies, "Roles": roles,
            "ExpirationTime": draw.expiry(), "Local": false,
        });
        draw.identities(&mut token);
        let accessor = api.acl_record("token", "AccessorID", &token);
        let twin = json!({ "AccessorID": accessor.to_uppercase() }).to_string();
        assert_ne!(ask(&api.0, ROOT, "PUT", "/v1/acl/token", &twin).status, 200, "IDs that differ in case are one ID");
        let clone = api.put(&format!("acl/token/{accessor}/clone"), &json!({}));
        assert!(!clone["AccessorID"].as_str().unwrap().eq_ignore_ascii_case(&accessor));
    });
}

#[test]
fn nodes_services_and_checks_in_the_catalog() {
    check(|api, draw| {
        let (name, mut service) = (draw.name(), draw.service());
        service["Service"] = draw.name().into();
        let mut definition = match draw.number(3) {
            0 => {
                json!({ "HTTP": "https://h/", "Method": "PUT", "Body": draw.text(), "Header": { "X": draw.names() }, "TLSSkipVerify": true })
            }
            1 => json!({ "TCP": "h:1" }),
            _ => json!({ "GRPC": "h:1/web", "GRPCUseTLS": true, "TLSServerName": draw.name() }),
        };
        for field in ["Interval", "Timeout", "DeregisterCriticalServiceAfter"] {
            definition[field] = draw.seconds().into();
        }
        let check = json!({
            "Node": name, "CheckID": draw.name(), "Name": draw.text(), "Notes": draw.text(), "Output": draw.text(), "Status": "warning",
            "ServiceID": service["ID"], "Definition": definition,
        });
        let node = json!({ "ID": draw.uuid(), "Node": name, "Address": "10.0.0.7", "TaggedAddresses": draw.meta(), "Meta": draw.meta() });
        if draw.flag() {
            let mut registration = node.clone();
            registration["NodeMeta"] = registration.as_object_mut().unwrap().remove("Meta").unwrap();
            registration["Service"] = service.clone();
            registration["Check"] = check.clone();
            api.put("catalog/register", &registration);
        } else {
            api.put(
                "txn",
                &json!([
                    { "Node": { "Verb": "set", "Node": node } },
                    { "Service": { "Verb": "set", "Node": name, "Service": service } },
                    { "Check": { "Verb": "set", "Check": check } },
                ]),
            );
        }
        let found = api.get(&format!("health/service/{}", service["Service"].as_str().unwrap()));
        assert_contains(&found, &json!([{ "Node": node, "Service": service, "Checks": [check] }]), "instance");
    });
}

#[test]
fn services_and_checks_of_an_agent() {
    check(|api, draw| {
        let service = draw.service();
        let mut sent = service.clone();
        sent["Name"] = draw.name().into();
        api.put("agent/service/register", &sent);
        let id = service["ID"].as_str().unwrap();
        assert_contains(&api.get(&format!("agent/service/{id}")), &service, "service");
        let check = json!({ "Name": draw.text(), "Notes": draw.text(), "ServiceID": id, "Status": "passing" });
        let mut sent = check.clone();
        (sent["ID"], sent["TTL"]) = (id.into(), "1h".into());
        api.put("agent/check/register", &sent);
        assert_contains(&api.get("agent/checks")[id], &check, "check");
    });
}

#[test]
fn keys_sessions_queries_and_autopilot() {
    check(|api, draw| {
        let (key, flags, value) = (draw.name(), draw.number(u64::MAX), json!(draw.text()));
        api.put(&format!("kv/{key}?flags={flags}"), &value);
        assert_contains(&api.get(&format!("kv/{key}")), &json!([{ "Key": key, "Flags": flags }]), "key");
        assert_eq!(api.get(&format!("kv/{key}?raw")), value);

        let node = draw.name();
        let checks = draw.names();
        let passing: Vec<_> = checks
            .as_array()
            .unwrap()
            .iter()
            .map(|id| json!({ "CheckID": id, "Name": id, "Status": "passing" }))
            .collect();
        api.put("catalog/register", &json!({ "Node": node, "Address": "10.0.0.7", "Checks": passing }));
        let session = json!({
            "Name": draw.text(), "Node": node, "NodeChecks": checks, "LockDelay": (1 + draw.number(59)) * 1_000_000_000,
            "Behavior": if draw.flag() { "delete" } else { "release" }, "TTL": format!("{}s", 600 + draw.number(600)),
        });
        let id = api.put("session/create", &session)["ID"].take();
        assert_contains(&api.get(&format!("session/info/{}", id.as_str().unwrap())), &json!([session]), "session");

        let query = json!({
            "Name": draw.name(), "Session": id, "DNS": { "TTL": format!("{}s", draw.number(600)) },
            "Service": {
                "Service": draw.name(), "OnlyPassing": draw.flag(), "Near": draw.name(), "Tags": draw.names(), "IgnoreCheckIDs": draw.names(),
                "NodeMeta": draw.meta(), "ServiceMeta": draw.meta(), "Failover": { "NearestN": draw.number(5), "Datacenters": draw.names() },
            },
        });
        let id = api.call("POST", "query", &query)["ID"].take();
        assert_contains(&api.get(&format!("query/{}", id.as_str().unwrap())), &json!([query]), "query");

        let settings = json!({
            "CleanupDeadServers": draw.flag(), "LastContactThreshold": draw.seconds(), "MaxTrailingLogs": draw.number(1000),
            "ServerStabilizationTime": draw.seconds(),
        });
        assert_eq!(api.put("operator/autopilot/configuration?cas=0", &settings), false);
        api.put("operator/autopilot/configuration", &settings);
        assert_contains(&api.get("operator/autopilot/configuration"), &settings, "autopilot");
    });
}
