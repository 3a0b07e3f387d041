//! Address templates such as `{{ GetInterfaceIP "eth0" }}`, compatible with go-sockaddr, the library that Consul uses.
//!
//! | file | subject |
//! |---|---|
//! | `syntax.rs` | the parser |
//! | `run.rs` | the interpreter: blocks, variables and values |
//! | `functions.rs` | functions that look up, filter and transform addresses |

mod functions;
mod run;
mod syntax;

use std::cell::OnceCell;

use functions::Machine;
use run::Runner;

use super::interfaces::{InterfaceAddress, addresses};
use crate::settings::PartialConfig;

/// Expands the templates in all address settings.
pub(super) fn filled(mut config: PartialConfig) -> Result<PartialConfig, String> {
    config.fill_templates(|text| fill(text, &addresses()))?;
    Ok(config)
}

/// The placeholder output of a template that matches no address. This string cannot occur in a setting.
const NOTHING: &str = "\0";

/// Expands the templates in `text`. A template that matches no address expands to an empty string.
///
/// Fails if the whole result is empty. Also fails if an empty expansion is attached to other text, such as a `:8301`
/// port suffix.
fn fill(text: &str, addresses: &[InterfaceAddress]) -> Result<String, String> {
    let named = |why: String| format!("cannot expand the template {text}: {why}");
    let machine = Machine { addresses, invalid_pattern: OnceCell::new() };
    let filled = syntax::parse(text).and_then(|nodes| Runner::new(&machine).run(&nodes)).map_err(named)?;
    let mut words = filled.split_whitespace().filter(|word| *word != NOTHING).peekable();
    if words.peek().is_none() || words.any(|word| word.contains(NOTHING)) {
        let cause = machine.invalid_pattern.get().map_or_default(|why| format!(" ({why})"));
        return Err(named(format!("it matches none of this machine's addresses{cause}")));
    }
    Ok(filled.replace(NOTHING, "").trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn machine() -> Vec<InterfaceAddress> {
        let found = |interface: &str, address: &str, prefix, is_default| InterfaceAddress {
            interface: interface.to_owned(),
            address: address.parse().unwrap(),
            prefix,
            is_up: interface != "eth2",
            is_default,
        };
        vec![
            found("lo", "127.0.0.1", 8, false),
            found("lo", "::1", 128, false),
            found("eth0", "fe80::1", 64, false),
            found("eth0", "10.1.0.5", 16, false),
            found("eth1", "192.168.0.7", 24, true),
            found("eth1", "2001:db8::7", 64, false),
            found("eth2", "203.0.113.9", 24, false),
        ]
    }

    #[test]
    fn templates_find_the_addresses_of_this_machine() {
        for (template, expected) in [
            ("{{ GetPrivateIP }}", "192.168.0.7"),
            ("{{GetPrivateIPs}}", "192.168.0.7 10.1.0.5"),
            ("{{ GetPublicIP }}", "2001:db8::7"),
            ("127.0.0.1 {{ GetInterfaceIP \"eth0\" }}", "127.0.0.1 10.1.0.5"),
            (
                "{{ GetAllInterfaces | include \"name\" \"lo\" | include \"type\" \"IPv4\" | attr \"address\" }}",
                "127.0.0.1",
            ),
            ("{{ GetAllInterfaces | include \"network\" \"10.0.0.0/8\" | attr \"address\" }}:8301", "10.1.0.5:8301"),
            ("{{ GetPrivateInterfaces | sort \"-size\" | limit 1 | join \"address\" \",\" }}", "192.168.0.7"),
            ("{{ GetAllInterfaces | sort \"-size,address\" | offset 1 | attr \"address\" }}", "2001:db8::7"),
            ("{{ GetAllInterfaces | exclude \"flags\" \"up\" | attr `name` }}", "eth2"),
            (
                "{{ GetAllInterfaces | exclude \"rfc\" \"6890\" | sort \"type,address\" | attr \"address\" }}",
                "203.0.113.9",
            ),
            ("10.0.0.1", "10.0.0.1"),
            (
                "{{range GetAllInterfaces | include \"flags\" \"loopback\" | include \"type\" \"IPv4\"}}{{. | attr \"address\"}} {{end}}",
                "127.0.0.1",
            ),
            ("{{ GetInterfaceIP \"eth9\" }} 127.0.0.1", "127.0.0.1"),
            (
                "{{- with $x := GetPrivateInterfaces -}} {{ range $i, $a := $x }}{{ if $i }} {{ end }}{{ .Name }}={{ attr \"address\" $a }}{{ end }} {{- end -}}",
                "eth1=192.168.0.7 eth0=10.1.0.5",
            ),
            ("{{ $ip := GetPrivateIP }}{{ printf \"%s:%d\" $ip 8301 }}", "192.168.0.7:8301"),
            (
                "{{ if eq (GetInterfaceIP `eth0`) \"\" }}127.0.0.1{{ else if true }}{{ GetInterfaceIP \"eth0\" }}{{ end }}",
                "10.1.0.5",
            ),
            (
                "{{ with GetInterfaceIP \"eth9\" }}{{ . }}{{ else }}{{ GetPrivateIP }}{{ end }}{{/* }} */}}",
                "192.168.0.7",
            ),
            ("{{ GetPrivateInterfaces | math \"network\" \"+2\" | join \"address\" \" \" }}", "192.168.0.2 10.1.0.2"),
            ("{{ GetPrivateInterfaces | math \"network\" \"-1\" | attr \"address\" }}", "192.168.0.255"),
            ("{{ GetPrivateInterfaces | math \"address\" \"-8\" | attr \"address\" }}", "192.167.255.255"),
            ("{{ GetPrivateInterfaces | math \"mask\" \"16\" | attr \"string\" }}", "192.168.0.0/16"),
            (
                "{{ . | include \"name\" \"eth1\" | include \"type\" \"ipv4\" | join \"broadcast\" \",\" }}",
                "192.168.0.255",
            ),
            ("{{ GetPrivateInterfaces | offset \"-1\" | attr \"name\" }}", "eth0"),
            (
                "{{ GetAllInterfaces | include \"network\" \"10.0.0.0/8|127.0.0.0/8\" | join \"size\" \" \" }}",
                "16777216 65536",
            ),
        ] {
            assert_eq!(fill(template, &machine()).as_deref(), Ok(expected), "{template}");
        }
        let many = format!("{{{{ GetPrivateInterfaces | sort \"{}size\" | attr \"address\" }}}}", "-".repeat(100_001));
        assert_eq!(fill(&many, &machine()).as_deref(), Ok("192.168.0.7"), "each minus turns the order");
    }

    #[test]
    fn interface_is_an_exact_name_or_else_a_regular_expression() {
        let mut machine = machine();
        for (interface, address) in [("eth10", "10.9.0.1"), ("eth1.5", "10.5.0.1"), ("eth105", "10.6.0.1")] {
            let interface = interface.to_owned();
            let address = address.parse().unwrap();
            machine.push(InterfaceAddress { interface, address, prefix: 20, is_up: true, is_default: false });
        }
        for (call, expected) in [
            ("GetInterfaceIP `eth1`", "192.168.0.7"),
            ("GetInterfaceIPs `eth1.5`", "10.5.0.1"),
            ("GetInterfaceIP `lo`", "127.0.0.1"),
            ("GetInterfaceIP `^eth1`", "10.9.0.1"),
            ("GetInterfaceIP `eth`", "10.1.0.5"),
            ("GetInterfaceIP `lo|eth2`", "203.0.113.9"),
            ("GetInterfaceIPs `^(lo|eth0)$`", "127.0.0.1 10.1.0.5 fe80::1 ::1"),
            ("or (GetInterfaceIP `*`) GetPrivateIP", "192.168.0.7"),
        ] {
            assert_eq!(fill(&format!("{{{{ {call} }}}}"), &machine).as_deref(), Ok(expected), "{call}");
        }
        let error = fill("{{ GetInterfaceIP `eth[` }}", &machine).unwrap_err();
        assert!(error.ends_with("addresses (error parsing regexp: missing closing ]: `[`)"), "{error}");
    }

    #[test]
    fn invalid_or_unmatched_templates_are_errors() {
        for (template, why) in [
            (
                "{{ GetInterfaceIP \"eth9\" }}",
                "cannot expand the template {{ GetInterfaceIP \"eth9\" }}: it matches none of this machine's addresses",
            ),
            ("{{ GetPrivateIP", "missing closing braces"),
            ("{{ | }}", "a function or value is missing"),
            ("{{ }}", "it matches none of this machine's addresses"),
            ("{{ GetInterfaceIP \"eth9\" }}:8301", "it matches none of this machine's addresses"),
            ("{{ range GetAllInterfaces }}", "an {{end}} is missing"),
            ("{{ end }}", "unexpected {{end}}"),
            ("{{ $x }}", "undefined variable $x"),
            ("{{ printf \"%s\" }}", "printf is missing an argument"),
            ("{{ GetMyIP }}", "the function GetMyIP is unknown, or has the wrong number of arguments (0 given)"),
            ("{{ GetAllInterfaces }}", "end the pipeline with attr \"address\""),
            ("{{ GetAllInterfaces | include \"network\" \"10\" | attr \"address\" }}", "is not a network"),
            ("{{ GetPrivateIP | limit 1 }}", "expects a list of addresses"),
        ] {
            let error = fill(template, &machine()).unwrap_err();
            assert!(error.contains(why), "{template}: {error}");
        }
        let nested = |levels| "{{ range GetAllInterfaces }}".repeat(levels) + "x" + &"{{ end }}".repeat(levels);
        assert!(fill(&nested(10), &machine()).unwrap_err().contains("too many steps"));
        assert!(fill(&nested(10_000), &machine()).unwrap_err().contains("nested too deeply"));
        let config =
            PartialConfig { bind_addr: Some("{{ GetInterfaceIP \"none\" }}".into()), ..PartialConfig::default() };
        assert!(filled(config).unwrap_err().starts_with("'bind_addr': cannot expand the template"));
    }
}
