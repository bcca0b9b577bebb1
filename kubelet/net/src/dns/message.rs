//! Messages of DNS (RFC 1035) as far as a server of our kind reads and writes them: questions of any type,
//! answers with the records of [`Data`], and how long the answers of others may be kept.

use super::names::{Data, Record};
use std::ops::Range;

/// What every message begins with.
const HEADER: usize = 12;
/// What a client takes by UDP that does not say it (RFC 1035, section 2.3.4).
const SMALLEST: u16 = 512;
/// What fits into a frame everywhere (DNS flag day 2020).
const LARGEST: u16 = 1232;

/// Types of records.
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

/// Internet, and whatever there is.
const IN: u16 = 1;
const ANY_CLASS: u16 = 255;

// Bits of the second word.
const RESPONSE: u16 = 1 << 15;
const OPCODE: u16 = 0b1111 << 11;
const AUTHORITATIVE: u16 = 1 << 10;
const TRUNCATED: u16 = 1 << 9;
const RECURSION_DESIRED: u16 = 1 << 8;
const RECURSION_AVAILABLE: u16 = 1 << 7;

/// How a question was answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u16)]
pub enum Code {
    /// With what there is
    NoError = 0,
    /// The question can't be read.
    FormatError = 1,
    /// Not now
    ServerFailure = 2,
    /// There is no such name.
    NameError = 3,
    /// Not this kind of question
    NotImplemented = 4,
    /// Not here
    Refused = 5,
    /// A version of EDNS that is not known; its upper bits stand in the OPT record.
    BadVersion = 16,
}

/// Reads a message from its beginning.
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

    /// The next label; empty at a name's end and where it goes on elsewhere.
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

/// What a client says of itself beside its question (EDNS, RFC 6891).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Extension {
    room: u16,
    version: u8,
}

/// A question.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Question {
    /// By which its answer is known.
    pub id: u16,
    flags: u16,
    /// The name in lower case without the last dot. A byte that no name of the cluster has is a `?`.
    pub name: String,
    /// The type of record asked for: see [`kind`].
    pub kind: u16,
    class: u16,
    /// Where it stands in the message.
    place: Range<usize>,
    extension: Option<Extension>,
}

impl Question {
    /// Reads a message.
    ///
    /// # Errors
    /// The answer to what is none; None if it deserves none.
    pub fn read(message: &[u8]) -> Result<Question, Option<Vec<u8>>> {
        let mut reader = Reader { message, at: 0 };
        let mut word = || reader.word().ok_or(None);
        let (id, flags, questions) = (word()?, word()?, word()?);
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

    /// Reads what follows the header.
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
        (self.kind, self.class) = (reader.word()?, reader.word()?);
        self.place = HEADER..reader.at;
        for _ in 0..records {
            reader.skip_name()?;
            let (kind, room) = (reader.word()?, reader.word()?);
            let [_, version, ..] = reader.long()?.to_be_bytes();
            let length = reader.word()?;
            reader.take(length.into())?;
            if kind == kind::OPT {
                self.extension = Some(Extension { room, version });
            }
        }
        Some(self)
    }

    /// The message that asks for records of this type at a name.
    pub fn about(name: &str, kind: u16) -> Vec<u8> {
        let mut out = Vec::new();
        for word in [rand::random(), RECURSION_DESIRED, 1, 0, 0, 0] {
            out.extend(word.to_be_bytes());
        }
        write_name(&mut out, name);
        out.extend(kind.to_be_bytes());
        out.extend(IN.to_be_bytes());
        out
    }

    /// Why it can't be answered whatever the name is.
    pub fn fault(&self) -> Option<Code> {
        match self.extension {
            Some(Extension { version: 1.., .. }) => Some(Code::BadVersion),
            _ if ![IN, ANY_CLASS].contains(&self.class) => Some(Code::Refused),
            _ => None,
        }
    }

    /// What the client takes by UDP.
    pub fn room(&self) -> usize {
        self.extension.map_or(SMALLEST, |e| e.room).clamp(SMALLEST, LARGEST).into()
    }

    /// What two questions with the same answer have in common: all but the id and the case of the name.
    pub fn essence(&self, message: &[u8]) -> Vec<u8> {
        let mut essence = message[2..].to_vec();
        // The name is followed by type and class, whose bytes may look like letters.
        essence[HEADER - 2..self.place.end - 2 - 4].make_ascii_lowercase();
        essence
    }

    /// Makes the answer to a question with the same essence one to this, which is `message`.
    pub fn put_into(&self, message: &[u8], answer: &mut [u8]) {
        answer[..2].copy_from_slice(&message[..2]);
        if let Some(place) = answer.get_mut(self.place.clone()) {
            place.copy_from_slice(&message[self.place.clone()]);
        }
    }

    /// Whether `answer` is one to this question, which is `message`. Who can't answer need not repeat it.
    pub fn is_answered_by(&self, message: &[u8], answer: &[u8]) -> bool {
        let Some(flags) = answer.get(3).filter(|_| answer.len() >= HEADER) else { return false };
        let says_what_is = [Code::NoError as u8, Code::NameError as u8].contains(&(flags & 0b1111));
        let place = if says_what_is { self.place.clone() } else { 0..0 };
        let repeated = answer.get(place.clone());
        answer[..2] == message[..2]
            && repeated.is_some_and(|theirs| theirs.eq_ignore_ascii_case(&message[place]))
    }

    /// An answer of the cluster's own to this question, which is `message`. One without records says for how
    /// long that may be believed (RFC 2308). What has no room is left out, and the client told so: some make
    /// do with what they got, others ask again by TCP.
    pub fn answer(&self, message: &[u8], code: Code, reply: &Reply) -> Vec<u8> {
        let end = self.extension.map_or(0, |_| OPT_LENGTH);
        let mut out = header(self.id, self.flags, code, 1, [0; 3]);
        out.extend_from_slice(&message[self.place.clone()]);
        let (mut answers, mut is_cut) = (0u16, false);
        for (name, data) in reply.records {
            let before = out.len();
            self.write_name(&mut out, name);
            write_record(&mut out, data, reply.ttl);
            if out.len() + end > reply.room || answers == u16::MAX {
                out.truncate(before);
                is_cut = true;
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
            out.extend(LARGEST.to_be_bytes());
            out.extend([(code as u16 >> 4) as u8, 0, 0, 0, 0, 0]);
        }
        for (place, count) in
            [(6, answers), (8, denies.into()), (10, self.extension.is_some().into())]
        {
            out[place..place + 2].copy_from_slice(&count.to_be_bytes());
        }
        let authoritative = if reply.domain.is_empty() { 0 } else { AUTHORITATIVE };
        let cut = if is_cut { TRUNCATED } else { 0 };
        let flags = u16::from_be_bytes([out[2], out[3]]) | authoritative | cut;
        out[2..4].copy_from_slice(&flags.to_be_bytes());
        out
    }

    /// The name that was asked for is not written twice.
    fn write_name(&self, out: &mut Vec<u8>, name: &str) {
        if name == self.name {
            out.extend([0xc0, HEADER as u8]);
        } else {
            write_name(out, name);
        }
    }
}

/// What an answer says.
#[derive(Clone, Copy, Debug, Default)]
pub struct Reply<'a> {
    /// The cluster's domain, for which it speaks; empty for none.
    pub domain: &'a str,
    /// The records.
    pub records: &'a [Record],
    /// Seconds for which it may be kept.
    pub ttl: u32,
    /// How long the message may get.
    pub room: usize,
}

/// An OPT record without options.
const OPT_LENGTH: usize = 11;

fn header(id: u16, asked: u16, code: Code, questions: u16, others: [u16; 3]) -> Vec<u8> {
    let kept = asked & (OPCODE | RECURSION_DESIRED);
    let flags = RESPONSE | kept | RECURSION_AVAILABLE | (code as u16 & 0b1111);
    let mut out = Vec::with_capacity(SMALLEST.into());
    for word in [id, flags, questions].into_iter().chain(others) {
        out.extend(word.to_be_bytes());
    }
    out
}

/// A name in full. What has labels that no name may have is left as far as it goes: names of the cluster are
/// checked when they are made, and names of others come from messages.
fn write_name(out: &mut Vec<u8>, name: &str) {
    for label in name.split('.').filter(|label| !label.is_empty()) {
        let label = &label.as_bytes()[..label.len().min(63)];
        out.push(label.len() as u8);
        out.extend_from_slice(label);
    }
    out.push(0);
}

/// All of a record but its name.
fn write_record(out: &mut Vec<u8>, data: &Data, ttl: u32) {
    write_fields(out, data.kind(), ttl, |out| match data {
        Data::Address(std::net::IpAddr::V4(ip)) => out.extend(ip.octets()),
        Data::Address(std::net::IpAddr::V6(ip)) => out.extend(ip.octets()),
        Data::Cname(name) | Data::Ptr(name) => write_name(out, name),
        Data::Srv(port, name) => {
            // Priority and weight: all are alike.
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

/// Who says that there is nothing, and for how long.
fn write_authority(out: &mut Vec<u8>, domain: &str, ttl: u32) {
    write_name(out, domain);
    write_fields(out, kind::SOA, ttl, |out| {
        write_name(out, &format!("ns.dns.{domain}"));
        write_name(out, &format!("hostmaster.{domain}"));
        // Serial, refresh, retry, expire, and how long there is nothing.
        for number in [1, 7200, 1800, 86400, ttl] {
            out.extend(number.to_be_bytes());
        }
    });
}

/// Somebody else's answer.
#[derive(Debug)]
pub struct Foreign {
    /// How it answers.
    pub code: u16,
    /// Whether something has been left out.
    pub is_cut: bool,
    /// Where the records' times stand, and the shortest of them.
    pub times: Vec<usize>,
    /// Seconds for which all of it may be kept; None if nothing says so.
    pub ttl: Option<u32>,
    /// The names and addresses that it answers with.
    pub records: Vec<Record>,
}

impl Foreign {
    /// Reads an answer; None if it is damaged.
    pub fn read(answer: &[u8]) -> Option<Foreign> {
        let mut reader = Reader { message: answer, at: 2 };
        let flags = reader.word()?;
        let [questions, answers, authorities, more] =
            [reader.word()?, reader.word()?, reader.word()?, reader.word()?].map(u32::from);
        for _ in 0..questions {
            reader.skip_name()?;
            reader.take(4)?;
        }
        let (mut times, mut ttl, mut records) = (Vec::new(), None, Vec::new());
        for place in 0..answers + authorities + more {
            let name = reader.at;
            reader.skip_name()?;
            let (kind, _) = (reader.word()?, reader.word()?);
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
                    (kind::CNAME, _) => Data::Cname(full_name(answer, data_at)?),
                    _ => continue,
                };
                records.push((full_name(answer, name)?, data));
            }
        }
        let is_cut = flags & TRUNCATED != 0;
        Some(Foreign { code: flags & 0b1111, is_cut, times, ttl, records })
    }
}

/// The name that begins at `at` and may go on at earlier places.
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
                // Only backwards: so it ends.
                at = (to < at).then_some(to)?;
            }
            _ => return None,
        }
        if name.len() > 255 {
            return None;
        }
    }
}
