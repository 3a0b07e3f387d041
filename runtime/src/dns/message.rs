//! Messages: questions read, answers written, and cut to what their receiver takes (RFC 1035, RFC 6891).

use std::collections::HashMap;
use std::net::IpAddr;

use hickory_proto::op::{Edns, Header, Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::rdata::opt::{ClientSubnet, EdnsCode, EdnsOption};
use hickory_proto::rr::{DNSClass, Name, RData, Record as WireRecord, RecordType};
use hickory_proto::serialize::binary::{BinDecodable as _, BinDecoder, BinEncodable};
use lictor_core::dns::{Answer, Code, Data, Kind, Question, Record};

use super::Options;
use super::writer::{HEADER_BYTES, MIN_RECORD_BYTES, Section, Writer};

/// Largest UDP message, received or sent, whatever a client says that it takes.
pub const MAX_UDP_BYTES: usize = 8192;

/// Largest UDP message to a client that says nothing.
const PLAIN_UDP_BYTES: usize = 512;

/// How a message has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transport {
    /// In a datagram.
    Udp,
    /// In a stream.
    Tcp,
}

/// A question as it has come.
#[derive(Debug)]
pub struct Request(Message);

impl Request {
    /// Parses a message with one question. The error is the response to any other, or `None` if it deserves none.
    pub fn parse(bytes: &[u8]) -> Result<Self, Option<Vec<u8>>> {
        // A response is never answered: two servers would go on for ever.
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
            // The upper half of this code is in the response's own record for EDNS (RFC 6891 section 6.1.3).
            _ if message.version() > 0 => Err(Self(message).response(ResponseCode::BADVERS).to_vec().ok()),
            DNSClass::IN | DNSClass::ANY => Ok(Self(message)),
            _ => refuse(ResponseCode::Refused),
        }
    }

    /// Makes a question for recursors about a name that an answer leads to. Returns `None` if DNS cannot have the name.
    pub fn about(question: &Question, id: u16) -> Option<(Self, Vec<u8>)> {
        let kind = if question.kind == Kind::Aaaa { RecordType::AAAA } else { RecordType::A };
        let mut message = Message::new(id, MessageType::Query, OpCode::Query);
        message.metadata.recursion_desired = true;
        message.add_query(Query::query(Name::from_ascii(format!("{}.", question.name)).ok()?, kind));
        let bytes = message.to_vec().ok()?;
        Some((Self(message), bytes))
    }

    fn name(&self) -> String {
        let name = self.0.queries.first().map(|query| query.name.to_ascii()).unwrap_or_default();
        name.trim_end_matches('.').to_owned()
    }

    /// Returns the address for which a resolver asks, with the length of its known part (RFC 7871).
    fn subnet(&self) -> Option<&ClientSubnet> {
        match self.0.edns.as_ref()?.option(EdnsCode::Subnet)? {
            EdnsOption::Subnet(subnet) => Some(subnet),
            _ => None,
        }
    }

    /// Returns the question that has come from an address at this time.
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

    /// Returns whether the client wants other servers to be asked.
    pub fn recursion_desired(&self) -> bool {
        self.0.metadata.recursion_desired
    }

    /// Returns what a recursor says to this question; `None` if the message is no reply to it. One that was cut may end anywhere behind
    /// the question, and one that reports an error may lack the question.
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
            // RFC 3225 section 3.
            edns.set_dnssec_ok(self.0.edns.as_ref().is_some_and(|edns| edns.flags().dnssec_ok));
            if let Some(subnet) = self.subnet() {
                // The answer is for nobody else: a query may have found what is near this address.
                let mut subnet = *subnet;
                subnet.set_scope_prefix(subnet.source_prefix());
                edns.options_mut().insert(EdnsOption::Subnet(subnet));
            }
            response.set_edns(edns);
        }
        response
    }

    /// Returns the response to a question that nobody has answered.
    pub fn failed(&self) -> Vec<u8> {
        self.response(ResponseCode::ServFail).to_vec().unwrap_or_default()
    }

    /// Returns the response to a question that a recursor did not answer, for its reason. Without a record for EDNS, the client tries again
    /// without, too (RFC 6891 section 7).
    pub fn failed_elsewhere(&self, code: ResponseCode) -> Vec<u8> {
        let mut response = self.response(code);
        response.edns = None;
        response.to_vec().unwrap_or_default()
    }

    /// Returns how many records the client can take at most, and one more: whoever makes an answer need not go on behind that.
    pub fn most_records(&self, options: &Options, transport: Transport) -> usize {
        self.most_answers(options, transport).min(self.most_bytes(transport) / MIN_RECORD_BYTES).saturating_add(1)
    }

    /// Returns how many answers the client gets, if they fit.
    fn most_answers(&self, options: &Options, transport: Transport) -> usize {
        let is_plain = transport == Transport::Udp && self.0.edns.is_none();
        if is_plain { options.udp_answers } else { usize::MAX }
    }

    fn most_bytes(&self, transport: Transport) -> usize {
        match (transport, &self.0.edns) {
            (Transport::Tcp, _) => usize::from(u16::MAX),
            (Transport::Udp, Some(edns)) => usize::from(edns.max_payload()).clamp(PLAIN_UDP_BYTES, MAX_UDP_BYTES),
            (Transport::Udp, None) => PLAIN_UDP_BYTES,
        }
    }

    /// Writes an answer, as much of it as the client takes.
    pub fn answered(&self, answer: &Answer, options: &Options, transport: Transport) -> Vec<u8> {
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
        let edns = response.edns.take().map(|edns| bytes_of(&WireRecord::from(&edns))).unwrap_or_default();
        let (asked, most_bytes) = (self.name(), self.most_bytes(transport));
        let mut writer = Writer::new(bytes_of(&response), &asked, options.writes_out_names);

        let answers: Vec<&Record> = answer.answers.iter().filter(|record| writer.can_write(record)).collect();
        let authority: Vec<&Record> = answer.authority.iter().filter(|record| writer.can_write(record)).collect();
        let mut hosts: HashMap<&str, Vec<&Record>> = HashMap::new();
        for record in answer.additionals.iter().filter(|record| writer.can_write(record)) {
            hosts.entry(&record.name).or_default().push(record);
        }
        // What stands behind the answers needs its space, too.
        let mut behind = edns.len() + authority.iter().map(|record| writer.measure(record)).sum::<usize>();
        let (mut written, mut hosts_left) = (0, self.most_answers(options, transport));
        let mut additionals = Vec::new();
        for record in &answers {
            // Some hosts are as good as all. Texts and other names are not.
            if is_host(record) {
                if hosts_left == 0 {
                    break;
                }
                hosts_left -= 1;
            }
            let end = writer.end();
            writer.append(Section::Answer, record);
            // The first answer that leads to a host brings its addresses, and the way there. Those of hosts that do not fit are left out.
            let mut addresses: Vec<&Record> = Vec::new();
            let mut next = record.target();
            while let Some(found) = next.and_then(|target| hosts.remove(target)) {
                next = found.iter().find_map(|record| record.target());
                addresses.extend(found);
            }
            behind += addresses.iter().map(|record| writer.measure(record)).sum::<usize>();
            if writer.len() + behind > most_bytes {
                writer.go_back(end);
                break;
            }
            written += 1;
            additionals.extend(addresses);
        }
        let (given, left) = answers.split_at(written);
        // RFC 2181 section 9: the client has to know if it lacks what it needs.
        let is_needed = left.iter().any(|record| !is_host(record)) || !given.iter().any(|record| is_host(record));
        let is_cut = !left.is_empty() && (options.marks_truncated || is_needed);
        authority.into_iter().for_each(|record| writer.append(Section::Authority, record));
        additionals.into_iter().for_each(|record| writer.append(Section::Additional, record));
        if !edns.is_empty() {
            writer.append_bytes(Section::Additional, &edns);
        }
        if writer.len() > most_bytes {
            return self.failed();
        }
        writer.finish(is_cut)
    }
}

/// What a recursor has said.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reply {
    /// An answer, if only that there is no such name.
    Answer {
        /// Whether there is more over TCP.
        is_cut: bool,
    },
    /// It could not or would not answer, for this reason. Another recursor may.
    Failure(ResponseCode),
}

/// Returns whether a record is one of several hosts, each of which does what the client wants.
fn is_host(record: &Record) -> bool {
    matches!(record.data, Data::A(_) | Data::Aaaa(_) | Data::Srv { .. } | Data::Ns(_))
}

/// Returns the addresses and other names in the answer of a recursor.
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

/// Returns what a message or a record is when it is sent.
fn bytes_of(part: &impl BinEncodable) -> Vec<u8> {
    part.to_bytes().unwrap_or_default()
}
