//! The functions that templates can call: the functions of go-sockaddr, and the Go built-ins that are useful for
//! addresses.

use std::cell::OnceCell;
use std::cmp::Ordering;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use super::run::Value;
use lictor_core::gossip::is_private;

use crate::plan::interfaces::InterfaceAddress;
use crate::support::regexp;

/// The local network interfaces, as one template sees them.
pub(super) struct Machine<'a> {
    pub(super) addresses: &'a [InterfaceAddress],
    /// The error of the first interface name that was neither found nor a valid regular expression. Such a name only
    /// matches nothing, because the template may have a fallback.
    pub(super) invalid_pattern: OnceCell<String>,
}

/// Evaluates the address template function `name`.
pub(super) fn call(name: &str, mut arguments: Vec<Value>, machine: &Machine<'_>) -> Result<Value, String> {
    if let Some(value) = call_builtin(name, &arguments)? {
        return Ok(value);
    }
    // The input list of addresses is the last argument.
    let from = match arguments.last() {
        Some(Value::Addresses(all)) => Some(all.clone()),
        Some(Value::Address(one)) => Some(vec![one.clone()]),
        _ => None,
    };
    if from.is_some() {
        arguments.pop();
    }
    let texts: Vec<String> = arguments.iter().map(Value::shown).collect::<Result<_, _>>()?;
    let texts: Vec<&str> = texts.iter().map(String::as_str).collect();
    match from {
        Some(found) => refine(name, &texts, found),
        None if LIST_FUNCTIONS.contains(&name) => {
            Err(format!("{name} expects a list of addresses as its input, not a string"))
        }
        None => find(name, &texts, machine),
    }
}

/// The names of the functions that take a list of addresses.
const LIST_FUNCTIONS: [&str; 10] =
    ["attr", "Attr", "exclude", "include", "join", "limit", "math", "offset", "sort", "unique"];

/// Calls a built-in function. Returns `None` if there is no built-in function of that name.
fn call_builtin(name: &str, arguments: &[Value]) -> Result<Option<Value>, String> {
    let shown = || arguments.iter().map(Value::shown).collect::<Result<Vec<_>, _>>();
    Ok(Some(match (name, arguments) {
        ("true", []) => Value::Bool(true),
        ("false", []) => Value::Bool(false),
        ("nil", []) => Value::Nothing,
        ("not", [value]) => Value::Bool(!value.is_true()),
        ("and", [first, rest @ ..]) => rest.iter().fold(first, |a, b| if a.is_true() { b } else { a }).clone(),
        ("or", [first, rest @ ..]) => rest.iter().fold(first, |a, b| if a.is_true() { a } else { b }).clone(),
        ("eq", [value, others @ ..]) if !others.is_empty() => {
            let value = value.shown()?;
            let is_same = others.iter().map(|other| Ok(other.shown()? == value)).collect::<Result<Vec<_>, String>>()?;
            Value::Bool(is_same.contains(&true))
        }
        ("ne" | "lt" | "le" | "gt" | "ge", [a, b]) => {
            let order = match (a, b) {
                (Value::Number(a), Value::Number(b)) => a.cmp(b),
                _ => a.shown()?.cmp(&b.shown()?),
            };
            Value::Bool(match name {
                "ne" => order != Ordering::Equal,
                "lt" => order == Ordering::Less,
                "le" => order != Ordering::Greater,
                "gt" => order == Ordering::Greater,
                _ => order != Ordering::Less,
            })
        }
        ("len", [Value::Addresses(all)]) => Value::Number(i64::try_from(all.len()).unwrap_or_default()),
        ("len", [Value::Text(text)]) => Value::Number(i64::try_from(text.len()).unwrap_or_default()),
        ("index", [Value::Addresses(all), Value::Number(at)]) => {
            let one = usize::try_from(*at).ok().and_then(|at| all.get(at)).cloned();
            Value::Address(
                one.ok_or_else(|| format!("index {at} is out of range for a list of {} addresses", all.len()))?,
            )
        }
        ("print", _) => Value::Text(shown()?.concat()),
        ("println", _) => Value::Text(shown()?.join(" ") + "\n"),
        ("printf", [Value::Text(format), arguments @ ..]) => Value::Text(printf(format, arguments)?),
        _ => return Ok(None),
    }))
}

/// Formats values like Go's `printf`. Supports `%s`, `%v`, `%d`, `%q` and `%x`.
fn printf(format: &str, arguments: &[Value]) -> Result<String, String> {
    let (mut text, mut chars, mut arguments) = (String::new(), format.chars(), arguments.iter());
    while let Some(c) = chars.next() {
        if c != '%' {
            text.push(c);
            continue;
        }
        let verb = chars.next().unwrap_or('%');
        if verb == '%' {
            text.push('%');
            continue;
        }
        let value = arguments.next().ok_or_else(|| format!("printf is missing an argument for %{verb}"))?;
        match (verb, value) {
            ('s' | 'v' | 'd', value) => text.push_str(&value.shown()?),
            ('q', value) => text.push_str(&format!("{:?}", value.shown()?)),
            ('x', Value::Number(number)) => text.push_str(&format!("{number:x}")),
            _ => return Err(format!("printf cannot use %{verb} here: use %s, %v, %d, %q or (for numbers only) %x")),
        }
    }
    if arguments.next().is_some() { Err("printf has too many arguments".to_owned()) } else { Ok(text) }
}

/// Calls a function that looks up addresses of this machine.
fn find(name: &str, arguments: &[&str], machine: &Machine<'_>) -> Result<Value, String> {
    let mut all = machine.addresses.to_vec();
    let reachable = |found: &InterfaceAddress| found.is_up && is_forwardable(found.address);
    match (name, arguments) {
        ("GetAllInterfaces", []) => return Ok(Value::Addresses(all)),
        ("GetDefaultInterfaces", []) => all.retain(|found| found.is_default),
        ("GetPrivateInterfaces" | "GetPrivateIP" | "GetPrivateIPs", []) => {
            all.retain(|found| reachable(found) && is_private(found.address));
        }
        ("GetPublicInterfaces" | "GetPublicIP" | "GetPublicIPs", []) => {
            all.retain(|found| reachable(found) && !is_private(found.address));
        }
        ("GetInterfaceIP" | "GetInterfaceIPs", [interface])
            if all.iter().any(|found| found.interface == *interface) =>
        {
            all.retain(|found| found.interface == *interface);
        }
        ("GetInterfaceIP", [pattern]) => {
            let first = matching(pattern, machine).into_iter().find(|found| is_forwardable(found.address));
            return joined(first.as_slice(), "address", "").map(Value::Text);
        }
        ("GetInterfaceIPs", [pattern]) => return joined(&matching(pattern, machine), "address", " ").map(Value::Text),
        _ => {
            return Err(format!(
                "the function {name} is unknown, or has the wrong number of arguments ({} given)",
                arguments.len()
            ));
        }
    }
    all.sort_by_key(|found| (!found.is_default, found.address.is_ipv6(), found.prefix));
    Ok(match name {
        name if name.ends_with("Interfaces") => Value::Addresses(all),
        name if name.ends_with("IPs") => Value::Text(joined(&all, "address", " ")?),
        _ => Value::Text(joined(&all[..all.len().min(1)], "address", "")?),
    })
}

/// Returns the addresses of the interfaces whose names match a regular expression. As in go-sockaddr, IPv4 comes first,
/// and then the larger network, regardless of the default route.
fn matching(pattern: &str, machine: &Machine<'_>) -> Vec<InterfaceAddress> {
    let pattern = match regexp::compile(pattern) {
        Ok(pattern) => pattern,
        Err(why) => {
            machine.invalid_pattern.get_or_init(|| why);
            return Vec::new();
        }
    };
    let mut found: Vec<_> = machine.addresses.iter().filter(|one| pattern.is_match(&one.interface)).cloned().collect();
    found.sort_by_key(|one| (one.address.is_ipv6(), one.prefix));
    found
}

/// Calls a function that filters, sorts, transforms or describes a list of addresses.
fn refine(name: &str, arguments: &[&str], mut found: Vec<InterfaceAddress>) -> Result<Value, String> {
    let count =
        |text: &str| text.parse::<usize>().map_err(|_| format!("the function {name} expects a number, not \"{text}\""));
    match (name, arguments) {
        ("include" | "exclude", [selector, wanted]) => {
            let mut kept = Vec::new();
            for one in found {
                if is_selected(&one, selector, wanted)? == (name == "include") {
                    kept.push(one);
                }
            }
            found = kept;
        }
        ("sort", [keys]) => {
            // The first key is the most significant, so it is applied last.
            for key in keys.rsplit(',') {
                sort(&mut found, key.trim())?;
            }
        }
        ("unique", ["address"]) => found.dedup_by_key(|one| one.address),
        ("unique", ["name"]) => found.dedup_by(|one, other| one.interface == other.interface),
        ("limit", [number]) => found.truncate(count(number)?),
        // A negative offset counts from the end.
        ("offset", [number]) if number.starts_with('-') => {
            drop(found.drain(..found.len().saturating_sub(count(&number[1..])?)));
        }
        ("offset", [number]) => drop(found.drain(..count(number)?.min(found.len()))),
        ("math", [operation, value]) => {
            for one in &mut found {
                *one = calculated(one, operation, value)?;
            }
        }
        ("attr" | "Attr", [attribute]) => {
            return Ok(Value::Text(joined(&found[..found.len().min(1)], attribute, "")?));
        }
        ("join", [attribute, separator]) => return Ok(Value::Text(joined(&found, attribute, separator)?)),
        _ => {
            return Err(format!(
                "the function is unknown, or its arguments are invalid: {name} {}",
                arguments.join(" ")
            )
            .trim_end()
            .to_owned());
        }
    }
    Ok(Value::Addresses(found))
}

/// Returns the address and its netmask as integers.
fn bits(one: &InterfaceAddress) -> (u128, u128) {
    let (address, width) = match one.address {
        IpAddr::V4(address) => (u128::from(address.to_bits()), 32),
        IpAddr::V6(address) => (address.to_bits(), 128),
    };
    (address, network_bits(width, u32::from(one.prefix)))
}

/// Returns the netmask for a prefix length and an address width in bits.
fn network_bits(width: u32, prefix: u32) -> u128 {
    let of_hosts = 1_u128.checked_shl(width.saturating_sub(prefix)).map_or(u128::MAX, |hosts| hosts - 1);
    !of_hosts & 1_u128.checked_shl(width).map_or(u128::MAX, |all| all - 1)
}

fn with_bits(one: &InterfaceAddress, bits: u128) -> InterfaceAddress {
    let address = match one.address {
        IpAddr::V4(_) => Ipv4Addr::from_bits(bits as u32).into(),
        IpAddr::V6(_) => Ipv6Addr::from_bits(bits).into(),
    };
    InterfaceAddress { address, ..one.clone() }
}

/// Applies an arithmetic operation to an address: `"address" "+1"`, `"network" "-2"` or `"mask" "24"`.
fn calculated(one: &InterfaceAddress, operation: &str, value: &str) -> Result<InterfaceAddress, String> {
    let malformed = || {
        format!(
            "the function math expects arguments such as \"address\" \"+1\", \"network\" \"-2\" or \"mask\" \"24\", \
             not \"{operation}\" \"{value}\""
        )
    };
    let (address, network) = bits(one);
    if operation.eq_ignore_ascii_case("mask") {
        let prefix: u8 = value.trim_start_matches('/').parse().map_err(|_| malformed())?;
        let width = if one.address.is_ipv4() { 32 } else { 128 };
        let masked = with_bits(one, address & network_bits(width, u32::from(prefix)));
        return Ok(InterfaceAddress { prefix: prefix.min(one.prefix), ..masked });
    }
    let number: i64 = value.parse().ok().filter(|_| value.starts_with(['+', '-'])).ok_or_else(malformed)?;
    let added = |to: u128| to.wrapping_add_signed(i128::from(number));
    match &*operation.to_ascii_lowercase() {
        "address" => Ok(with_bits(one, added(address))),
        // The result wraps around within the network.
        "network" => Ok(with_bits(one, address & network | added(address & network) & !network)),
        _ => Err(malformed()),
    }
}

fn attribute_of(one: &InterfaceAddress, attribute: &str) -> Result<String, String> {
    let (address, network) = bits(one);
    let hosts = if one.address.is_ipv4() { !network & u128::from(u32::MAX) } else { !network };
    let text = |bits| with_bits(one, bits).address.to_string();
    Ok(match attribute {
        "address" | "host" => one.address.to_string(),
        "name" => one.interface.clone(),
        "string" => format!("{}/{}", one.address, one.prefix),
        "type" => if one.address.is_ipv4() { "IPv4" } else { "IPv6" }.to_owned(),
        "network" => text(address & network),
        "netmask" => text(network),
        "mask_bits" => one.prefix.to_string(),
        "broadcast" | "last_usable" if one.address.is_ipv4() => {
            // The last address of a network is its broadcast address.
            let is_usable = attribute == "last_usable" && hosts > 1;
            text((address & network | hosts) - u128::from(is_usable))
        }
        "last_usable" => text(address & network | hosts),
        "first_usable" => text((address & network) + u128::from(one.address.is_ipv4() && hosts > 1)),
        "size" => hosts
            .checked_add(1)
            .map_or_else(|| "340282366920938463463374607431768211456".to_owned(), |size| size.to_string()),
        "uint32" | "uint128" => address.to_string(),
        _ => return Err(format!("unknown attribute \"{attribute}\"")),
    })
}

fn sort(found: &mut [InterfaceAddress], key: &str) -> Result<(), String> {
    let name = key.trim_start_matches('-');
    let is_descending = !(key.len() - name.len()).is_multiple_of(2);
    if is_descending {
        // Reverse the list before and after the stable sort. Addresses that are equal under this key then keep their
        // order from the less significant keys.
        found.reverse();
    }
    match name.trim_start_matches('+') {
        "address" => found.sort_by_key(|one| one.address),
        "default" => found.sort_by_key(|one| !one.is_default),
        "name" => found.sort_by(|one, other| one.interface.cmp(&other.interface)),
        "private" => found.sort_by_key(|one| !is_private(one.address)),
        "size" => found.sort_by_key(|one| one.prefix),
        "type" => found.sort_by_key(|one| one.address.is_ipv6()),
        _ => return Err(format!("unknown sort key \"{name}\"")),
    }
    if is_descending {
        found.reverse();
    }
    Ok(())
}

fn is_selected(one: &InterfaceAddress, selector: &str, wanted: &str) -> Result<bool, String> {
    let is_flagged = |flag: &str| match flag.trim() {
        "up" => Ok(one.is_up),
        "down" => Ok(!one.is_up),
        "loopback" => Ok(one.address.is_loopback()),
        "forwardable" => Ok(is_forwardable(one.address)),
        "multicast" => Ok(one.address.is_multicast()),
        "unspecified" => Ok(one.address.is_unspecified()),
        "link-local unicast" => Ok(is_link_local(one.address)),
        _ => Err(format!("unknown flag \"{flag}\"")),
    };
    // These selectors accept alternatives separated by `|`.
    if wanted.contains('|') && matches!(selector, "network" | "rfc" | "rfcs" | "type") {
        return wanted
            .split('|')
            .try_fold(false, |any, one_wanted| Ok(is_selected(one, selector, one_wanted.trim())? || any));
    }
    match (selector, wanted.to_ascii_lowercase().as_str()) {
        ("address", _) => Ok(regexp::compile(wanted)?.is_match(&one.address.to_string())),
        ("name", _) => Ok(regexp::compile(wanted)?.is_match(&one.interface)),
        ("type", "ip") => Ok(true),
        ("type", "ipv4") => Ok(one.address.is_ipv4()),
        ("type", "ipv6") => Ok(one.address.is_ipv6()),
        ("network", _) => is_within(one.address, wanted),
        ("size", bits) => Ok(one.prefix.to_string() == bits.trim_start_matches('/')),
        ("rfc" | "rfcs", "1918") => Ok(matches!(one.address, IpAddr::V4(address) if address.is_private())),
        ("rfc" | "rfcs", "6890") => Ok(is_private(one.address) || !is_forwardable(one.address)),
        ("flag" | "flags", flags) => flags.split('|').try_fold(true, |all, flag| Ok(is_flagged(flag)? && all)),
        _ => Err(format!(
            "cannot filter addresses by {selector} \"{wanted}\": filter by address, name, network, size, flag, \
             type (IP, IPv4 or IPv6) or rfc (1918 or 6890)"
        )),
    }
}

fn is_within(address: IpAddr, network: &str) -> Result<bool, String> {
    let malformed = || format!("\"{network}\" is not a network in CIDR notation, such as 10.0.0.0/8");
    let (base, prefix) = network.split_once('/').ok_or_else(malformed)?;
    let (base, prefix): (IpAddr, u32) =
        (base.parse().map_err(|_| malformed())?, prefix.parse().map_err(|_| malformed())?);
    let bits = |address: IpAddr| match address {
        IpAddr::V4(address) => u128::from(address.to_bits()) << 96,
        IpAddr::V6(address) => address.to_bits(),
    };
    let mask = u128::MAX.checked_shl(128_u32.saturating_sub(prefix)).unwrap_or_default();
    Ok(base.is_ipv4() == address.is_ipv4() && bits(base) & mask == bits(address) & mask)
}

/// Returns whether routers forward packets to an address.
fn is_forwardable(address: IpAddr) -> bool {
    !is_link_local(address) && !address.is_loopback() && !address.is_unspecified() && !address.is_multicast()
}

fn is_link_local(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => address.is_link_local(),
        IpAddr::V6(address) => address.is_unicast_link_local(),
    }
}

fn joined(found: &[InterfaceAddress], attribute: &str, separator: &str) -> Result<String, String> {
    Ok(found.iter().map(|one| attribute_of(one, attribute)).collect::<Result<Vec<_>, _>>()?.join(separator))
}
