//! Parses DNS queries and encodes responses, truncated to the size that the client accepts (RFC 1035, RFC 6891).

use std::collections::HashMap;
use std::net::IpAddr;

use hickory_proto::op::{Edns, Header, Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::rdata::opt::{ClientSubnet, EdnsCode, EdnsOption};
use hickory_proto::rr::{DNSClass, Name, RData, Record as WireRecord, RecordType};
use hickory_proto::serialize::binary::{BinDecodable as _, BinDecoder, BinEncodable};
use lictor_core::dns::{Answer, Code, Data, Kind, Question, Record, name_from_labels};

use super::Options;
use super::writer::{HEADER_BYTES, MIN_RECORD_BYTES, Section, Soa, Writer};

/// The maximum size of a received or sent UDP message, regardless of the size that the client advertises.
pub const MAX_UDP_BYTES: usize = 8192;

/// The maximum size of a UDP response to a client that does not use EDNS.
const PLAIN_UDP_BYTES: usize = 512;

/// The transport over which a DNS message arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transport {
    /// A UDP datagram.
    Udp,
    /// A TCP stream.
    Tcp,
}

/// A parsed DNS query.
#[derive(Debug)]
pub struct Request(Message);

impl Request {
    /// Parses a query with exactly one question. For any other message, returns `Err` with the error response to send,
    /// or `Err(None)` if the message should be ignored.
    pub fn parse(bytes: &[u8]) -> Result<Self, Option<Vec<u8>>> {
        // Never reply to a response, or two servers could exchange messages forever.
        let is_question = bytes.len() >= HEADER_BYTES && bytes[2] & 0x80 == 0;
        if !is_question {
            return Err(None);
        }
        let op_code = OpCode::from_u8(bytes[2] >> 3 & 0xf);
        let refuse = |code| {
            let id = u16::from_be_bytes([bytes[0], bytes[1]]);
            Err(Message::error_msg(id, op_code, code).to_vec().ok())
        };
        if op_code != OpCode::Query {
            return refuse(ResponseCode::NotImp);
        }
        let Ok(message) = Message::from_vec(bytes) else { return refuse(ResponseCode::FormErr) };
        let [query] = &message.queries[..] else { return refuse(ResponseCode::FormErr) };
        match query.query_class {
            // The upper bits of this response code are carried in the response's EDNS record (RFC 6891 section 6.1.3).
            _ if message.version() > 0 => Err(Self(message).response(ResponseCode::BADVERS).to_vec().ok()),
            DNSClass::IN | DNSClass::ANY => Ok(Self(message)),
            _ => refuse(ResponseCode::Refused),
        }
    }

    /// Builds an A or AAAA query for a recursor, to resolve the target of a CNAME, SRV or NS record. Returns the
    /// request and its encoding, or `None` if the target is not a valid DNS name.
    pub fn about(question: &Question, id: u16) -> Option<(Self, Vec<u8>)> {
        let kind = if question.kind == Kind::Aaaa { RecordType::AAAA } else { RecordType::A };
        let mut message = Message::new(id, MessageType::Query, OpCode::Query);
        message.metadata.recursion_desired = true;
        message.add_query(Query::query(Name::from_ascii(format!("{}.", question.name)).ok()?, kind));
        let bytes = message.to_vec().ok()?;
        Some((Self(message), bytes))
    }

    fn name(&self) -> String {
        self.0.queries.first().map_or_default(|query| name_from_labels(query.name.iter()))
    }

    /// Returns the EDNS Client Subnet option (RFC 7871). A resolver uses this option to identify the network of the
    /// original client.
    fn subnet(&self) -> Option<&ClientSubnet> {
        match self.0.edns.as_ref()?.option(EdnsCode::Subnet)? {
            EdnsOption::Subnet(subnet) => Some(subnet),
            _ => None,
        }
    }

    /// Converts the query to the engine's `Question`. `from` is the source address, and `time` is the Unix time in
    /// seconds.
    pub fn question(&self, from: IpAddr, time: u32) -> Question {
        let kind = match self.0.queries.first().map(|query| query.query_type) {
            Some(RecordType::A) => Kind::A,
            Some(RecordType::AAAA) => Kind::Aaaa,
            Some(RecordType::CNAME) => Kind::Cname,
            Some(RecordType::SRV) => Kind::Srv,
            Some(RecordType::TXT) => Kind::Txt,
            Some(RecordType::PTR) => Kind::Ptr,
            Some(RecordType::SOA) => Kind::Soa,
            Some(RecordType::NS) => Kind::Ns,
            Some(RecordType::ANY) => Kind::Any,
            _ => Kind::Other,
        };
        let client = self.subnet().map_or(from, ClientSubnet::addr);
        Question { name: self.name(), kind, time, client: Some(client.to_canonical()) }
    }

    /// Returns whether the client requested recursion (the RD flag).
    pub fn recursion_desired(&self) -> bool {
        self.0.metadata.recursion_desired
    }

    /// Classifies a recursor's response, or returns `None` if `bytes` is not a response to this query. A truncated
    /// response may end anywhere after the question, and an error response may omit the question.
    pub fn reply_in(&self, bytes: &[u8]) -> Option<Reply> {
        let mut decoder = BinDecoder::new(bytes);
        let Header { metadata, counts } = Header::read(&mut decoder).ok()?;
        if metadata.id != self.0.metadata.id || metadata.message_type != MessageType::Response {
            return None;
        }
        let reply = match metadata.response_code {
            ResponseCode::NoError | ResponseCode::NXDomain => Reply::Answer { is_cut: metadata.truncation },
            code => Reply::Failure(code),
        };
        let is_ours = match counts.queries {
            0 => matches!(reply, Reply::Failure(_)),
            _ => Query::read(&mut decoder).ok().as_ref() == self.0.queries.first(),
        };
        is_ours.then_some(reply)
    }

    fn response(&self, code: ResponseCode) -> Message {
        let mut response = Message::response(self.0.metadata.id, OpCode::Query);
        response.metadata.recursion_desired = self.0.metadata.recursion_desired;
        response.metadata.response_code = code;
        response.queries.clone_from(&self.0.queries);
        if self.0.edns.is_some() {
            let mut edns = Edns::new();
            edns.set_max_payload(MAX_UDP_BYTES as u16);
            // Copy the DO bit from the query (RFC 3225 section 3).
            edns.set_dnssec_ok(self.0.edns.as_ref().is_some_and(|edns| edns.flags().dnssec_ok));
            if let Some(subnet) = self.subnet() {
                // Limit caching to this subnet, because a prepared query may have selected results that are near the
                // client.
                let mut subnet = *subnet;
                subnet.set_scope_prefix(subnet.source_prefix());
                edns.options_mut().insert(EdnsOption::Subnet(subnet));
            }
            response.set_edns(edns);
        }
        response
    }

    /// Returns a `SERVFAIL` response to this query.
    pub fn failed(&self) -> Vec<u8> {
        self.response(ResponseCode::ServFail).to_vec().unwrap_or_default()
    }

    /// Returns a response that relays a recursor's error `code` to the client. The response omits the EDNS record,
    /// which tells the client to retry without EDNS (RFC 6891 section 7).
    pub fn failed_elsewhere(&self, code: ResponseCode) -> Vec<u8> {
        let mut response = self.response(code);
        response.edns = None;
        response.to_vec().unwrap_or_default()
    }

    /// Returns the maximum number of records that a lookup needs to find: as many as the client can receive, plus one
    /// to detect truncation.
    pub fn most_records(&self, options: &Options, transport: Transport) -> usize {
        self.max_answers(options, transport).min(self.max_bytes(transport) / MIN_RECORD_BYTES).saturating_add(1)
    }

    /// Returns the limit on the number of answer records, ignoring the message size.
    fn max_answers(&self, options: &Options, transport: Transport) -> usize {
        let is_plain = transport == Transport::Udp && self.0.edns.is_none();
        if is_plain { options.udp_answers } else { usize::MAX }
    }

    fn max_bytes(&self, transport: Transport) -> usize {
        match (transport, &self.0.edns) {
            (Transport::Tcp, _) => usize::from(u16::MAX),
            (Transport::Udp, Some(edns)) => usize::from(edns.max_payload()).clamp(PLAIN_UDP_BYTES, MAX_UDP_BYTES),
            (Transport::Udp, None) => PLAIN_UDP_BYTES,
        }
    }

    /// Encodes `answer` as a response, truncated to the client's limits. `soa` has the timers for any SOA record.
    pub fn answered(&self, answer: &Answer, options: &Options, soa: Soa, transport: Transport) -> Vec<u8> {
        let code = match answer.code {
            Code::Found => ResponseCode::NoError,
            Code::NoSuchName => ResponseCode::NXDomain,
            Code::Failed => ResponseCode::ServFail,
            Code::Refused => ResponseCode::Refused,
        };
        let is_ours = answer.code != Code::Refused;
        let mut response = self.response(code);
        response.metadata.authoritative = is_ours;
        response.metadata.recursion_available = is_ours && !options.recursors.is_empty();
        let edns = response.edns.take().map_or_default(|edns| bytes_of(&WireRecord::from(&edns)));
        let (asked, max_bytes) = (self.name(), self.max_bytes(transport));
        let mut writer = Writer::new(bytes_of(&response), &asked, options.writes_out_names, soa);

        let answers: Vec<&Record> = answer.answers.iter().filter(|record| writer.can_write(record)).collect();
        let authority: Vec<&Record> = answer.authority.iter().filter(|record| writer.can_write(record)).collect();
        let mut hosts: HashMap<&str, Vec<&Record>> = HashMap::new();
        for record in answer.additionals.iter().filter(|record| writer.can_write(record)) {
            hosts.entry(&record.name).or_default().push(record);
        }
        // Reserve space for the sections that follow the answer section.
        let mut behind = edns.len() + authority.iter().map(|record| writer.measure(record)).sum::<usize>();
        let (mut written, mut hosts_left) = (0, self.max_answers(options, transport));
        let mut additionals = Vec::new();
        for record in &answers {
            // The answer limit applies only to host records, because any subset of hosts is usable. TXT records and
            // aliases are not interchangeable.
            if is_host(record) {
                if hosts_left == 0 {
                    break;
                }
                hosts_left -= 1;
            }
            let end = writer.end();
            writer.append(Section::Answer, record);
            // The first answer that refers to a host adds that host's aliases and addresses to the additional section.
            // If some of these records do not fit, they are all omitted, and so is the answer.
            let mut addresses: Vec<&Record> = Vec::new();
            let mut next = record.target();
            while let Some(found) = next.and_then(|target| hosts.remove(target)) {
                next = found.iter().find_map(|record| record.target());
                addresses.extend(found);
            }
            behind += addresses.iter().map(|record| writer.measure(record)).sum::<usize>();
            if writer.len() + behind > max_bytes {
                writer.roll_back(end);
                break;
            }
            written += 1;
            additionals.extend(addresses);
        }
        let (given, left) = answers.split_at(written);
        // Set the TC flag if the response lacks records that the client needs (RFC 2181 section 9).
        let is_needed = left.iter().any(|record| !is_host(record)) || !given.iter().any(|record| is_host(record));
        let is_cut = !left.is_empty() && (options.marks_truncated || is_needed);
        authority.into_iter().for_each(|record| writer.append(Section::Authority, record));
        additionals.into_iter().for_each(|record| writer.append(Section::Additional, record));
        if !edns.is_empty() {
            writer.append_bytes(Section::Additional, &edns);
        }
        if writer.len() > max_bytes {
            return self.failed();
        }
        writer.finish(is_cut)
    }
}

/// The kind of response that a recursor sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reply {
    /// A definitive answer, which may be `NXDOMAIN`.
    Answer {
        /// Whether the response was truncated, so that the full answer requires TCP.
        is_cut: bool,
    },
    /// The recursor failed or refused the query with this code. Another recursor may still answer.
    Failure(ResponseCode),
}

/// Returns whether `record` is an A, AAAA, SRV or NS record. Such records name interchangeable hosts, so a response may
/// omit some of them.
fn is_host(record: &Record) -> bool {
    matches!(record.data, Data::A(_) | Data::Aaaa(_) | Data::Srv { .. } | Data::Ns(_))
}

/// Returns the A, AAAA and CNAME records in a recursor's response.
pub fn addresses_in(bytes: &[u8]) -> Vec<Record> {
    let text = |name: &Name| name.to_ascii().trim_end_matches('.').to_owned();
    let record = |record: WireRecord| {
        let data = match &record.data {
            RData::A(address) => Data::A(address.0),
            RData::AAAA(address) => Data::Aaaa(address.0),
            RData::CNAME(name) => Data::Cname(text(&name.0)),
            _ => return None,
        };
        Some(Record { name: text(&record.name), ttl: record.ttl, data })
    };
    Message::from_vec(bytes)
        .map_or_else(|_| Vec::new(), |answer| answer.answers.into_iter().filter_map(record).collect())
}

/// Encodes a message or a record in the wire format.
fn bytes_of(part: &impl BinEncodable) -> Vec<u8> {
    part.to_bytes().unwrap_or_default()
}
