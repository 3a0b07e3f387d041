//! Serves DNS on a loopback port. [`lictor_core::dns`] computes the answers from calls that an event loop forwards.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use hickory_proto::op::{Edns, Message, MessageType, OpCode, ResponseCode};
use hickory_proto::rr::{Name, RData, Record, RecordType, rdata};
use lictor_core::api::{Call, Reply};
use lictor_core::dns::{self, Answer, Code, Data, Kind, Lookup, Question};
use lictor_core::rng::Rng;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::{Semaphore, mpsc, oneshot};

use super::port::{MAX_CONNECTIONS, REQUEST_INTERVAL};

const MAX_UDP_BYTES: u16 = 8192;

/// The time after which an unanswered query or an idle connection is dropped.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The number of attempts to find a port that is free for both TCP and UDP.
const BIND_ATTEMPTS: usize = 100;

/// A call to an agent that a DNS query needs.
#[derive(Debug)]
pub(in crate::programs) struct Query {
    /// The `number` that was passed to [`listen`].
    pub(in crate::programs) port: usize,
    /// The record type and the name.
    pub(in crate::programs) line: String,
    pub(in crate::programs) call: Call,
    /// The channel for the reply. `None` gives `SERVFAIL`, and dropping the sender leaves the query unanswered.
    pub(in crate::programs) responder: oneshot::Sender<Option<Reply>>,
}

/// Listens on a free port of 127.0.0.1, for UDP and TCP, until the tokio runtime shuts down.
pub(in crate::programs) async fn listen<T: From<Query> + Send + 'static>(
    number: usize,
    sender: mpsc::Sender<T>,
) -> io::Result<SocketAddr> {
    for _ in 0..BIND_ATTEMPTS {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let address = listener.local_addr()?;
        if let Ok(socket) = UdpSocket::bind(address).await {
            let server = Arc::new(Server { number, sender, socket, slots: Arc::new(Semaphore::new(MAX_CONNECTIONS)) });
            tokio::spawn(server.serve(listener));
            return Ok(address);
        }
    }
    Err(io::Error::other("no port is free for DNS"))
}

struct Server<T> {
    number: usize,
    sender: mpsc::Sender<T>,
    socket: UdpSocket,
    slots: Arc<Semaphore>,
}

impl<T: From<Query> + Send + 'static> Server<T> {
    async fn serve(self: Arc<Self>, listener: TcpListener) {
        let mut buffer = vec![0; MAX_UDP_BYTES.into()];
        while let Ok(slot) = Arc::clone(&self.slots).acquire_owned().await {
            let server = Arc::clone(&self);
            tokio::select! {
                Ok((length, client)) = self.socket.recv_from(&mut buffer) => {
                    let query = buffer[..length].to_vec();
                    tokio::spawn(async move {
                        if let Some(response) = server.respond(&query, true).await {
                            let _ = server.socket.send_to(&response, client).await;
                        }
                        drop(slot);
                    });
                }
                Ok((mut stream, _)) = listener.accept() => {
                    tokio::spawn(async move {
                        while let Ok(Some(())) = tokio::time::timeout(TIMEOUT, server.exchange(&mut stream)).await {}
                        drop(slot);
                    });
                }
                else => {}
            }
            tokio::time::sleep(REQUEST_INTERVAL).await;
        }
    }

    /// Answers one query on a TCP connection. Returns `None` if the connection should be closed.
    async fn exchange(&self, stream: &mut TcpStream) -> Option<()> {
        let mut query = vec![0; stream.read_u16().await.ok()?.into()];
        stream.read_exact(&mut query).await.ok()?;
        let response = self.respond(&query, false).await?;
        stream.write_all(&[&(response.len() as u16).to_be_bytes(), &response[..]].concat()).await.ok()
    }

    /// Returns the response to a message, or `None` if the message is malformed or a fault has dropped it.
    async fn respond(&self, bytes: &[u8], is_udp: bool) -> Option<Vec<u8>> {
        let request = Message::from_vec(bytes).ok().filter(|it| it.metadata.message_type == MessageType::Query)?;
        let ([query], OpCode::Query) = (&request.queries[..], request.metadata.op_code) else {
            return Message::error_msg(request.metadata.id, request.metadata.op_code, ResponseCode::NotImp)
                .to_vec()
                .ok();
        };
        let name = dns::name_from_labels(query.name.iter());
        let line = format!("DNS {} {}", query.query_type, name.escape_debug());
        let options = dns::Options::default();
        let mut lookup = dns::look_up(&options, Question { name, kind: kind(query.query_type), time: 1, client: None });
        loop {
            let asking = match lookup {
                Lookup::Answer(answer) | Lookup::Elsewhere(answer) => return encode(&request, answer, is_udp),
                Lookup::Ask(asking) => asking,
            };
            let (responder, reply) = oneshot::channel();
            let query = Query { port: self.number, line: line.clone(), call: asking.call(&options), responder };
            self.sender.send(query.into()).await.ok()?;
            lookup = match tokio::time::timeout(TIMEOUT, reply).await.ok()?.ok()? {
                Some(reply) => asking.answer(&options, reply, &mut Rng::seeded(request.metadata.id.into())),
                None => Lookup::Answer(Answer { code: Code::Failed, ..Answer::default() }),
            };
        }
    }
}

const fn kind(record: RecordType) -> Kind {
    match record {
        RecordType::A => Kind::A,
        RecordType::AAAA => Kind::Aaaa,
        RecordType::CNAME => Kind::Cname,
        RecordType::SRV => Kind::Srv,
        RecordType::TXT => Kind::Txt,
        RecordType::PTR => Kind::Ptr,
        RecordType::SOA => Kind::Soa,
        RecordType::NS => Kind::Ns,
        RecordType::ANY => Kind::Any,
        _ => Kind::Other,
    }
}

/// Encodes a response with as many answers as the client accepts. Consul's default of three answers would make a correct
/// client's view incomplete.
fn encode(request: &Message, mut answer: Answer, is_udp: bool) -> Option<Vec<u8>> {
    let mut response = Message::response(request.metadata.id, OpCode::Query);
    response.metadata.recursion_desired = request.metadata.recursion_desired;
    response.metadata.authoritative = answer.code != Code::Refused;
    response.metadata.response_code = match answer.code {
        Code::Found => ResponseCode::NoError,
        Code::NoSuchName => ResponseCode::NXDomain,
        Code::Failed => ResponseCode::ServFail,
        Code::Refused => ResponseCode::Refused,
    };
    response.queries.clone_from(&request.queries);
    if request.edns.is_some() {
        response.edns.insert(Edns::new()).set_max_payload(MAX_UDP_BYTES);
    }
    response.authorities = answer.authority.iter().filter_map(record).collect();
    let limit = if is_udp { request.max_payload().min(MAX_UDP_BYTES) } else { u16::MAX };
    loop {
        answer.additionals.retain(|extra| answer.answers.iter().any(|own| own.target() == Some(&extra.name)));
        response.answers = answer.answers.iter().filter_map(record).collect();
        response.additionals = answer.additionals.iter().filter_map(record).collect();
        let bytes = response.to_vec().ok()?;
        if bytes.len() <= limit.into() || answer.answers.pop().is_none() {
            return Some(bytes);
        }
        response.metadata.truncation = true;
    }
}

fn record(record: &dns::Record) -> Option<Record> {
    let name = |text: &str| Name::from_labels(text.split('.').map(str::as_bytes)).ok();
    let data = match &record.data {
        Data::A(ip) => RData::A((*ip).into()),
        Data::Aaaa(ip) => RData::AAAA((*ip).into()),
        Data::Cname(target) => RData::CNAME(rdata::CNAME(name(target)?)),
        Data::Ptr(target) => RData::PTR(rdata::PTR(name(target)?)),
        Data::Ns(target) => RData::NS(rdata::NS(name(target)?)),
        Data::Srv { weight, port, target } => RData::SRV(rdata::SRV::new(1, *weight, *port, name(target)?)),
        Data::Txt(text) => RData::TXT(rdata::TXT::try_new(text.as_bytes().chunks(255)).ok()?),
        Data::Soa(serial) => {
            RData::SOA(rdata::SOA::new(name("ns.consul")?, name("hostmaster.consul")?, *serial, 3600, 600, 86400, 0))
        }
    };
    Some(Record::from_rdata(name(&record.name)?, record.ttl, data))
}
