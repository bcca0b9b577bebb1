//! Exchanges DNS messages with one server.

use anyhow::{Context as _, Result, ensure};
use domain::base::iana::Rcode;
use domain::base::message_builder::QuestionBuilder;
use domain::base::{Message, MessageBuilder, Name, Rtype};
use domain::rdata::AllRecordData;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, ToSocketAddrs, UdpSocket};
use tokio::time::timeout;

const UDP_TIMEOUT: Duration = Duration::from_secs(2);
const UDP_ATTEMPTS: usize = 3;
/// The limit for a datagram without EDNS.
const MAX_UDP_BYTES: usize = 512;
const TCP_TIMEOUT: Duration = Duration::from_secs(15);

/// A response to a query.
pub struct Response {
    pub code: Rcode,
    pub is_authoritative: bool,
    /// The data of the records with the queried name and type, as text. That of an SOA record is empty.
    pub values: Vec<String>,
}

pub fn parse_name(text: &str) -> Result<Name<Vec<u8>>> {
    text.parse().with_context(|| format!("{text:.253} is not a DNS name"))
}

/// Begins a message with a random ID and one question.
pub fn begin(name: &str, kind: Rtype) -> Result<QuestionBuilder<Vec<u8>>> {
    let mut message = MessageBuilder::new_vec().question();
    message.header_mut().set_id(rand::random());
    message.push((parse_name(name)?, kind))?;
    Ok(message)
}

pub async fn query(server: SocketAddr, name: &str, kind: Rtype) -> Result<Response> {
    let mut request = begin(name, kind)?;
    request.header_mut().set_rd(true);
    let request = request.into_message();
    let mut response = over_udp(server, &request).await?;
    if response.header().tc() {
        response = over_tcp(server, request.as_slice()).await?;
    }
    let mut values = Vec::new();
    for record in response.answer()?.limit_to::<AllRecordData<_, _>>() {
        let record = record?;
        if record.rtype() != kind || !record.owner().to_string().eq_ignore_ascii_case(name) {
            continue;
        }
        values.push(match record.data() {
            AllRecordData::A(data) => data.addr().to_string(),
            AllRecordData::Aaaa(data) => data.addr().to_string(),
            AllRecordData::Cname(data) => data.cname().to_string().to_ascii_lowercase(),
            AllRecordData::Ns(data) => data.nsdname().to_string().to_ascii_lowercase(),
            AllRecordData::Txt(data) => data.iter().map(String::from_utf8_lossy).collect(),
            _ => String::new(),
        });
    }
    Ok(Response {
        code: response.header().rcode(),
        is_authoritative: response.header().aa(),
        values,
    })
}

async fn over_udp(server: SocketAddr, request: &Message<Vec<u8>>) -> Result<Message<Vec<u8>>> {
    let any: IpAddr =
        if server.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.connect(server).await?;
    let mut buffer = [0; MAX_UDP_BYTES];
    for _ in 0..UDP_ATTEMPTS {
        socket.send(request.as_slice()).await?;
        let Ok(received) = timeout(UDP_TIMEOUT, socket.recv(&mut buffer)).await else { continue };
        let response = Message::from_octets(buffer[..received?].to_vec())?;
        ensure!(response.is_answer(request), "the response is for another query");
        return Ok(response);
    }
    anyhow::bail!("timed out")
}

pub async fn over_tcp(server: impl ToSocketAddrs, request: &[u8]) -> Result<Message<Vec<u8>>> {
    let exchange = async {
        let mut stream = TcpStream::connect(server).await?;
        let length = u16::try_from(request.len())?.to_be_bytes();
        stream.write_all(&[&length, request].concat()).await?;
        let mut response = vec![0; stream.read_u16().await?.into()];
        stream.read_exact(&mut response).await?;
        Ok(Message::from_octets(response)?)
    };
    timeout(TCP_TIMEOUT, exchange).await.context("timed out")?
}
