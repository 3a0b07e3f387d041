//! Generates random DNS questions. The generator first picks the object to look up, and then one of the ways to write
//! that object's name.

use std::net::IpAddr;

use lictor_core::dns::{Code, Kind, Options, Question};

use super::draw::Draw;
use crate::check::names::dns::{Asked, Subject};
use crate::world::kernel::rng::RngExt as _;

const KINDS: [Kind; 10] =
    [Kind::A, Kind::Aaaa, Kind::Cname, Kind::Srv, Kind::Txt, Kind::Ptr, Kind::Soa, Kind::Ns, Kind::Any, Kind::Other];

/// Names outside the cluster's domain, with their expected response codes. A partial reverse lookup name, such as
/// `51.198.in-addr.arpa`, must be reported as existing (RFC 9156).
const OUTSIDE: [(&str, Code); 10] = [
    ("example.org", Code::Refused),
    ("web.service.notconsul", Code::Refused),
    ("org", Code::Refused),
    ("in-addr.arpa", Code::Found),
    ("51.198.in-addr.arpa", Code::Found),
    ("300.198.in-addr.arpa", Code::NoSuchName),
    ("ip6.arpa", Code::Found),
    ("b.d.0.1.0.0.2.ip6.arpa", Code::Found),
    ("g.2.ip6.arpa", Code::NoSuchName),
    ("10.2.ip6.arpa", Code::NoSuchName),
];

impl Draw<'_> {
    pub(super) fn question(&mut self, options: &Options) -> Asked {
        let (subject, start) = self.subject();
        let mut datacenter = options.datacenter.clone();
        let mut domain = options.domain.clone();
        let mut labels = vec![start];
        if !matches!(subject, Subject::Reverse(_) | Subject::Outside(_)) {
            if subject != Subject::Zone && (labels[0].is_empty() || self.rng.one_in(2)) {
                datacenter = self.datacenter();
                labels.extend([datacenter.clone(), self.text(&["", "", "dc"])]);
            }
            domain = options.alt_domain.clone().filter(|_| self.rng.one_in(3)).unwrap_or(domain);
            labels.push(domain.clone());
        }
        labels.retain(|label| !label.is_empty());
        let name = if self.rng.one_in(4) { labels.join(".").to_uppercase() } else { labels.join(".") };
        let usual: &[Kind] = match subject {
            Subject::Zone => &[Kind::Ns, Kind::Soa, Kind::Any],
            Subject::Reverse(_) => &[Kind::Ptr],
            Subject::Node(_) => &[Kind::A, Kind::Aaaa, Kind::Txt, Kind::Any],
            _ => &[Kind::A, Kind::Aaaa, Kind::Srv, Kind::Srv, Kind::Any],
        };
        let kind = if self.rng.one_in(4) { *self.rng.pick(&KINDS) } else { *self.rng.pick(usual) };
        let client = (!self.rng.one_in(4)).then(|| self.ip());
        let question = Question { name, kind, time: self.rng.below(1 << 31) as u32, client };
        Asked { question, subject, datacenter, domain, most: *self.rng.pick(&[1, 2, 3, usize::MAX, usize::MAX]) }
    }

    /// Picks a random object to look up. Returns the object and its DNS name, without the datacenter and domain suffix.
    fn subject(&mut self) -> (Subject, String) {
        let (service, tag) = (self.service(), self.text(&["primary", "a", "v1.2", "2", "1.2", "udp"]));
        let (query, ip, kind) = (self.query_name(), self.ip(), self.text(&[".service", ""]));
        match self.rng.below(32) {
            0 | 1 => (Subject::Zone, String::new()),
            2 => (Subject::Parent, self.text(&["service", "node", "query", "addr", "_tcp", "", ""])),
            3 => (
                Subject::Nothing,
                self.text(&["a.b.c", "c633640g.addr", "c63364.addr", "a.c6336401.addr", "web._tcp.x"]),
            ),
            4 => {
                let (name, code) = *self.rng.pick(&OUTSIDE);
                (Subject::Outside(code), name.to_owned())
            }
            5 => match self.rng.one_in(2) {
                true => (Subject::Service("_tcp".to_owned(), None), "_tcp.service".to_owned()),
                false => (Subject::Query("_tcp".to_owned()), "_tcp.query".to_owned()),
            },
            6 => match self.rng.below(5) {
                0 | 1 => (Subject::Address(ip), format!("{}.addr", hex_digits(ip).concat())),
                2 => dashed(ip),
                // These labels have 8 and 32 characters, like the hexadecimal labels.
                3 => dashed(IpAddr::from([10_u8, 0, 0, 1])),
                _ => dashed(IpAddr::from([0x2001_u16, 0xdb8, 0x1111, 0x2222, 0x3333, 0x4, 0x55, 0x666])),
            },
            7..10 => (Subject::Reverse(ip), reverse_name(ip)),
            10..14 => {
                let node = self.node();
                (Subject::Node(node.clone()), format!("{node}.node"))
            }
            14..18 => (Subject::Service(service.clone(), None), format!("{service}.service")),
            18 | 19 => (Subject::Service(service.clone(), None), format!("_{service}._tcp{kind}")),
            20 | 21 => (Subject::Udp(service.clone()), format!("_{service}._udp{kind}")),
            22 => (Subject::Service(service.clone(), Some("a".to_owned())), format!("_{service}._a{kind}")),
            23..26 => (Subject::Service(service.clone(), Some(tag.clone())), format!("{tag}.{service}.service")),
            26 if !query.contains('.') => (Subject::Query(query.clone()), format!("_{query}._tcp.query")),
            _ => (Subject::Query(query.clone()), format!("{query}.query")),
        }
    }
}

/// Returns the lookup of an address whose label has dashes instead of dots and colons.
fn dashed(ip: IpAddr) -> (Subject, String) {
    (Subject::Address(ip), format!("{}.addr", ip.to_string().replace(['.', ':'], "-")))
}

fn hex_digits(ip: IpAddr) -> Vec<String> {
    let octets = match ip {
        IpAddr::V4(ip) => ip.octets().to_vec(),
        IpAddr::V6(ip) => ip.octets().to_vec(),
    };
    octets.into_iter().flat_map(|octet| [octet >> 4, octet & 15]).map(|digit| format!("{digit:x}")).collect()
}

fn reverse_name(ip: IpAddr) -> String {
    let (mut labels, domain) = match ip {
        IpAddr::V4(ip) => (ip.octets().map(|octet| octet.to_string()).to_vec(), "in-addr.arpa"),
        IpAddr::V6(_) => (hex_digits(ip), "ip6.arpa"),
    };
    labels.reverse();
    format!("{}.{domain}", labels.join("."))
}
