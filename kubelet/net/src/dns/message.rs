//! Parses and writes the parts of DNS messages (RFC 1035) that cluster DNS needs: queries of any type, responses with
//! the records of [`Data`], and the TTLs of upstream responses.

use super::names::{Data, ResourceRecord};
use std::ops::Range;

/// The length of the header.
const HEADER_LEN: usize = 12;
/// The UDP payload size of a client without EDNS (RFC 1035, section 2.3.4).
const MIN_UDP_SIZE: u16 = 512;
/// The UDP payload size that avoids fragmentation on all networks (DNS flag day 2020).
const MAX_UDP_SIZE: u16 = 1232;

/// Record types.
pub mod kind {
    pub const A: u16 = 1;
    pub const CNAME: u16 = 5;
    pub const SOA: u16 = 6;
    pub const PTR: u16 = 12;
    pub const TXT: u16 = 16;
    pub const AAAA: u16 = 28;
    pub const SRV: u16 = 33;
    pub const OPT: u16 = 41;
    pub const ANY: u16 = 255;
}

/// The classes IN and ANY.
const IN: u16 = 1;
const ANY_CLASS: u16 = 255;

// Bits of the header's flags field.
const RESPONSE: u16 = 1 << 15;
const OPCODE: u16 = 0b1111 << 11;
const AUTHORITATIVE: u16 = 1 << 10;
const TRUNCATED: u16 = 1 << 9;
const RECURSION_DESIRED: u16 = 1 << 8;
const RECURSION_AVAILABLE: u16 = 1 << 7;

/// A response code (RCODE).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u16)]
pub enum Code {
    /// NOERROR.
    NoError = 0,
    /// FORMERR: the query cannot be parsed.
    FormatError = 1,
    /// SERVFAIL: a temporary failure.
    ServerFailure = 2,
    /// NXDOMAIN: the name does not exist.
    NameError = 3,
    /// NOTIMP: the opcode is not supported.
    NotImplemented = 4,
    Refused = 5,
    /// BADVERS: an unknown EDNS version. The code's upper bits are in the OPT record.
    BadVersion = 16,
}

/// A cursor over a message.
struct Reader<'a> {
    message: &'a [u8],
    at: usize,
}

impl<'a> Reader<'a> {
    fn take(&mut self, length: usize) -> Option<&'a [u8]> {
        let taken = self.message.get(self.at..self.at.checked_add(length)?)?;
        self.at += length;
        Some(taken)
    }

    fn word(&mut self) -> Option<u16> {
        self.take(2).map(|bytes| u16::from_be_bytes([bytes[0], bytes[1]]))
    }

    fn long(&mut self) -> Option<u32> {
        Some(u32::from(self.word()?) << 16 | u32::from(self.word()?))
    }

    /// The next label; empty at the end of a name and at a compression pointer.
    fn label(&mut self) -> Option<&'a [u8]> {
        match self.take(1)?[0] {
            length @ 0..64 => self.take(length.into()),
            192.. => self.take(1).map(|_| &[][..]),
            _ => None,
        }
    }

    fn skip_name(&mut self) -> Option<()> {
        while !self.label()?.is_empty() {}
        Some(())
    }
}

/// A client's EDNS parameters (RFC 6891).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Edns {
    udp_size: u16,
    version: u8,
}

/// A parsed query.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Question {
    /// The transaction ID.
    pub id: u16,
    flags: u16,
    /// The name in lower case, without the trailing dot. Bytes that cannot occur in a cluster name are replaced by `?`.
    pub name: String,
    /// The queried record type: see [`kind`].
    pub kind: u16,
    class: u16,
    /// The position of the question section in the message.
    place: Range<usize>,
    extension: Option<Edns>,
}

impl Question {
    /// Parses a query.
    ///
    /// # Errors
    ///
    /// The error response to send, or `None` if the message gets no response.
    pub fn read(message: &[u8]) -> Result<Question, Option<Vec<u8>>> {
        let mut reader = Reader { message, at: 0 };
        let mut word = || reader.word().ok_or(None);
        let id = word()?;
        let flags = word()?;
        let questions = word()?;
        let others = [word()?, word()?, word()?];
        if flags & RESPONSE != 0 {
            return Err(None);
        }
        let bare = |code: Code| Some(header(id, flags, code, 0, [0; 3]));
        if flags & OPCODE != 0 {
            return Err(bare(Code::NotImplemented));
        }
        let question = Self { id, flags, ..Self::default() };
        let records = others.iter().map(|n| u32::from(*n)).sum();
        let read = (questions == 1).then(|| question.with_body(&mut reader, records)).flatten();
        read.ok_or_else(|| bare(Code::FormatError))
    }

    /// Parses the sections after the header.
    fn with_body(mut self, reader: &mut Reader, records: u32) -> Option<Question> {
        loop {
            let label = reader.label()?;
            if label.is_empty() {
                break;
            }
            if !self.name.is_empty() {
                self.name.push('.');
            }
            self.name.extend(label.iter().map(|byte| match byte {
                b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_' | b'*' => char::from(*byte),
                b'A'..=b'Z' => char::from(byte.to_ascii_lowercase()),
                _ => '?',
            }));
        }
        let kind = reader.word()?;
        let class = reader.word()?;
        self.kind = kind;
        self.class = class;
        self.place = HEADER_LEN..reader.at;
        for _ in 0..records {
            reader.skip_name()?;
            let kind = reader.word()?;
            let udp_size = reader.word()?;
            let [_, version, ..] = reader.long()?.to_be_bytes();
            let length = reader.word()?;
            reader.take(length.into())?;
            if kind == kind::OPT {
                self.extension = Some(Edns { udp_size, version });
            }
        }
        Some(self)
    }

    /// Builds a query for the records of this type at a name.
    pub fn build(name: &str, kind: u16) -> Vec<u8> {
        let mut out = Vec::new();
        for word in [rand::random(), RECURSION_DESIRED, 1, 0, 0, 0] {
            out.extend(word.to_be_bytes());
        }
        write_name(&mut out, name);
        out.extend(kind.to_be_bytes());
        out.extend(IN.to_be_bytes());
        out
    }

    /// The error code for a query that cannot be served, whatever its name.
    pub fn error_code(&self) -> Option<Code> {
        match self.extension {
            Some(Edns { version: 1.., .. }) => Some(Code::BadVersion),
            _ if ![IN, ANY_CLASS].contains(&self.class) => Some(Code::Refused),
            _ => None,
        }
    }

    /// The largest UDP response that the client accepts.
    pub fn max_udp_size(&self) -> usize {
        self.extension.map_or(MIN_UDP_SIZE, |e| e.udp_size).clamp(MIN_UDP_SIZE, MAX_UDP_SIZE).into()
    }

    /// The query without its ID and with the name in lower case. Queries with the same key get the same response.
    pub fn cache_key(&self, message: &[u8]) -> Vec<u8> {
        let mut key = message[2..].to_vec();
        // The name is followed by type and class, whose bytes may look like letters.
        key[HEADER_LEN - 2..self.place.end - 2 - 4].make_ascii_lowercase();
        key
    }

    /// Adapts the response to a query with the same cache key, so that it matches this query, which is `message`.
    pub fn put_into(&self, message: &[u8], response: &mut [u8]) {
        response[..2].copy_from_slice(&message[..2]);
        if let Some(place) = response.get_mut(self.place.clone()) {
            place.copy_from_slice(&message[self.place.clone()]);
        }
    }

    /// Whether `response` belongs to this query, which is `message`. An error response need not repeat the question.
    pub fn matches_response(&self, message: &[u8], response: &[u8]) -> bool {
        if response.len() < HEADER_LEN {
            return false;
        }
        let flags = response[3];
        let is_definitive =
            [Code::NoError as u8, Code::NameError as u8].contains(&(flags & 0b1111));
        let place = if is_definitive { self.place.clone() } else { 0..0 };
        let repeated = response.get(place.clone());
        response[..2] == message[..2]
            && repeated.is_some_and(|theirs| theirs.eq_ignore_ascii_case(&message[place]))
    }

    /// Builds the cluster's response to this query, which is `message`. A response without records includes the
    /// negative caching TTL (RFC 2308). Records that do not fit are omitted and the TC bit is set: some clients use
    /// what they got, others retry over TCP.
    pub fn respond(&self, message: &[u8], code: Code, reply: &Reply) -> Vec<u8> {
        let end = self.extension.map_or(0, |_| OPT_LENGTH);
        let mut out = header(self.id, self.flags, code, 1, [0; 3]);
        out.extend_from_slice(&message[self.place.clone()]);
        let mut answers = 0u16;
        let mut is_truncated = false;
        for (name, data) in reply.records {
            let before = out.len();
            self.write_name(&mut out, name);
            write_record(&mut out, data, reply.ttl);
            if out.len() + end > reply.max_size || answers == u16::MAX {
                out.truncate(before);
                is_truncated = true;
                break;
            }
            answers += 1;
        }
        let denies = reply.records.is_empty() && matches!(code, Code::NoError | Code::NameError);
        if denies {
            write_authority(&mut out, reply.domain, reply.ttl);
        }
        if self.extension.is_some() {
            out.extend([0, 0, kind::OPT as u8]);
            out.extend(MAX_UDP_SIZE.to_be_bytes());
            out.extend([(code as u16 >> 4) as u8, 0, 0, 0, 0, 0]);
        }
        for (place, count) in
            [(6, answers), (8, denies.into()), (10, self.extension.is_some().into())]
        {
            out[place..place + 2].copy_from_slice(&count.to_be_bytes());
        }
        let authoritative = if reply.domain.is_empty() { 0 } else { AUTHORITATIVE };
        let cut = if is_truncated { TRUNCATED } else { 0 };
        let flags = u16::from_be_bytes([out[2], out[3]]) | authoritative | cut;
        out[2..4].copy_from_slice(&flags.to_be_bytes());
        out
    }

    /// Writes the queried name as a compression pointer.
    fn write_name(&self, out: &mut Vec<u8>, name: &str) {
        if name == self.name {
            out.extend([0xc0, HEADER_LEN as u8]);
        } else {
            write_name(out, name);
        }
    }
}

/// The content of a response.
#[derive(Clone, Copy, Debug, Default)]
pub struct Reply<'a> {
    /// The cluster domain, for which the response is authoritative; empty for none.
    pub domain: &'a str,
    pub records: &'a [ResourceRecord],
    /// The TTL in seconds.
    pub ttl: u32,
    /// The maximum length of the message.
    pub max_size: usize,
}

/// The length of an OPT record without options.
const OPT_LENGTH: usize = 11;

fn header(id: u16, query_flags: u16, code: Code, questions: u16, others: [u16; 3]) -> Vec<u8> {
    let kept = query_flags & (OPCODE | RECURSION_DESIRED);
    let flags = RESPONSE | kept | RECURSION_AVAILABLE | (code as u16 & 0b1111);
    let mut out = Vec::with_capacity(MIN_UDP_SIZE.into());
    for word in [id, flags, questions].into_iter().chain(others) {
        out.extend(word.to_be_bytes());
    }
    out
}

/// Writes an uncompressed name. Empty labels are skipped and overlong ones truncated: cluster names are validated on
/// creation, and upstream names come from DNS messages.
fn write_name(out: &mut Vec<u8>, name: &str) {
    for label in name.split('.').filter(|label| !label.is_empty()) {
        let label = &label.as_bytes()[..label.len().min(63)];
        out.push(label.len() as u8);
        out.extend_from_slice(label);
    }
    out.push(0);
}

/// Writes a record without its name.
fn write_record(out: &mut Vec<u8>, data: &Data, ttl: u32) {
    write_fields(out, data.kind(), ttl, |out| match data {
        Data::Address(std::net::IpAddr::V4(ip)) => out.extend(ip.octets()),
        Data::Address(std::net::IpAddr::V6(ip)) => out.extend(ip.octets()),
        Data::Cname(name) | Data::Ptr(name) => write_name(out, name),
        Data::Srv(port, name) => {
            // Priority and weight are the same for all targets.
            out.extend([0, 0, 0, 100]);
            out.extend(port.to_be_bytes());
            write_name(out, name);
        }
        Data::Txt(text) => {
            out.push(text.len() as u8);
            out.extend_from_slice(text.as_bytes());
        }
    });
}

fn write_fields(out: &mut Vec<u8>, kind: u16, ttl: u32, data: impl FnOnce(&mut Vec<u8>)) {
    out.extend(kind.to_be_bytes());
    out.extend(IN.to_be_bytes());
    out.extend(ttl.to_be_bytes());
    let length_at = out.len();
    out.extend([0, 0]);
    data(out);
    let length = (out.len() - length_at - 2) as u16;
    out[length_at..length_at + 2].copy_from_slice(&length.to_be_bytes());
}

/// Writes the SOA record of a negative response.
fn write_authority(out: &mut Vec<u8>, domain: &str, ttl: u32) {
    write_name(out, domain);
    write_fields(out, kind::SOA, ttl, |out| {
        write_name(out, &format!("ns.dns.{domain}"));
        write_name(out, &format!("hostmaster.{domain}"));
        // Serial, refresh, retry, expire and the negative caching TTL.
        for number in [1, 7200, 1800, 86400, ttl] {
            out.extend(number.to_be_bytes());
        }
    });
}

/// A parsed upstream response.
#[derive(Debug)]
pub struct UpstreamResponse {
    /// The response code.
    pub code: u16,
    /// Whether the TC bit is set.
    pub is_truncated: bool,
    /// The offsets of the records' TTL fields.
    pub ttl_offsets: Vec<usize>,
    /// The smallest TTL, in seconds; `None` if there is no record.
    pub ttl: Option<u32>,
    /// The address and CNAME records of the answer section.
    pub records: Vec<ResourceRecord>,
}

impl UpstreamResponse {
    /// Parses a response; `None` if it is malformed.
    pub fn read(response: &[u8]) -> Option<UpstreamResponse> {
        let mut reader = Reader { message: response, at: 2 };
        let flags = reader.word()?;
        let [questions, answers, authorities, more] =
            [reader.word()?, reader.word()?, reader.word()?, reader.word()?].map(u32::from);
        for _ in 0..questions {
            reader.skip_name()?;
            reader.take(4)?;
        }
        let mut times = Vec::new();
        let mut ttl = None;
        let mut records = Vec::new();
        for place in 0..answers + authorities + more {
            let name = reader.at;
            reader.skip_name()?;
            let kind = reader.word()?;
            let _ = reader.word()?;
            let time_at = reader.at;
            let time = reader.long()?;
            let length = reader.word()?;
            let data_at = reader.at;
            let data = reader.take(length.into())?;
            if kind == kind::OPT {
                continue;
            }
            times.push(time_at);
            ttl = Some(ttl.map_or(time, |ttl: u32| ttl.min(time)));
            if place < answers {
                let data = match (kind, data) {
                    (kind::A, &[a, b, c, d]) => Data::Address([a, b, c, d].into()),
                    (kind::AAAA, bytes) => Data::Address(<[u8; 16]>::try_from(bytes).ok()?.into()),
                    (kind::CNAME, _) => Data::Cname(full_name(response, data_at)?),
                    _ => continue,
                };
                records.push((full_name(response, name)?, data));
            }
        }
        let is_cut = flags & TRUNCATED != 0;
        Some(UpstreamResponse {
            code: flags & 0b1111,
            is_truncated: is_cut,
            ttl_offsets: times,
            ttl,
            records,
        })
    }
}

/// Decodes the name at `at`, following compression pointers.
fn full_name(message: &[u8], mut at: usize) -> Option<String> {
    let mut name = String::new();
    loop {
        let length = *message.get(at)?;
        match length {
            0 => return Some(name),
            1..64 => {
                let label = message.get(at + 1..at + 1 + usize::from(length))?;
                name.extend(label.iter().map(|byte| char::from(byte.to_ascii_lowercase())));
                name.push('.');
                at += 1 + usize::from(length);
            }
            192.. => {
                let to = usize::from(length & 0b11_1111) << 8 | usize::from(*message.get(at + 1)?);
                // Follow only backward pointers, so that the loop terminates.
                at = (to < at).then_some(to)?;
            }
            _ => return None,
        }
        if name.len() > 255 {
            return None;
        }
    }
}
