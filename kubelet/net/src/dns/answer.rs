//! The answer to a question: from what the node knows of the cluster, or from others.

use super::message::{Code, Foreign, Question, Reply, kind};
use super::names::{Data, Found, Record, look_up};
use super::others::{Forwarding, MESSAGE, Others, Transport};
use crate::services::Services;
use parking_lot::RwLock;
use std::net::IpAddr;
use std::sync::Arc;

/// Seconds for which an answer may be kept.
const TTL: u32 = 5;
/// Names that lead to names that lead to names.
const DEPTH: usize = 8;

/// Answers names of the cluster, and passes on the others.
pub struct Resolver {
    domain: String,
    services: Arc<RwLock<Services>>,
    others: Others,
}

/// What comes of a question at once.
#[derive(Debug)]
pub enum Answer {
    /// A message; none for what is no question.
    Now(Option<Vec<u8>>),
    /// Others are to be asked.
    Later(Later),
}

/// A question that others know more about.
#[derive(Debug)]
pub struct Later {
    question: Question,
    /// What the cluster says about it: names that lead on.
    records: Vec<Record>,
    /// The name that others know.
    name: String,
}

/// How far the cluster's own names lead.
enum Way {
    End(Code),
    Elsewhere(String),
}

impl Resolver {
    /// A resolver for `domain`, `cluster.local` for example, that asks all others but the one at `own`.
    pub fn new(own: IpAddr, domain: &str, services: Arc<RwLock<Services>>) -> Self {
        let domain = domain.trim_matches('.').to_lowercase();
        Resolver { domain, services, others: Others::new(own) }
    }

    /// Who is asked about names that are none of the cluster's.
    pub fn forward(&self, forwarding: Forwarding) {
        self.others.set(forwarding);
    }

    /// Answers a message as far as nobody has to be asked.
    pub fn answer(&self, message: &[u8], by: Transport) -> Answer {
        let question = match Question::read(message) {
            Ok(question) => question,
            Err(refusal) => return Answer::Now(refusal),
        };
        if let Some(fault) = question.fault() {
            let reply = Reply { room: MESSAGE, ..Reply::default() };
            return Answer::Now(Some(question.answer(message, fault, &reply)));
        }
        let mut records = Vec::new();
        match self.follow(&question, &mut records) {
            Way::End(code) => {
                Answer::Now(Some(self.finish(&question, message, code, &mut records, by)))
            }
            Way::Elsewhere(name) => {
                let known = (by == Transport::Udp && records.is_empty())
                    .then(|| self.others.known(&question, message))
                    .flatten();
                match known {
                    Some(answer) => Answer::Now(Some(answer)),
                    None => Answer::Later(Later { question, records, name }),
                }
            }
        }
    }

    /// Answers with the help of others.
    pub async fn ask(&self, later: Later, message: &[u8], by: Transport) -> Vec<u8> {
        let Later { question, mut records, name } = later;
        if records.is_empty() {
            let answer = self.others.ask(&question, message, by).await;
            return answer.unwrap_or_else(|| {
                question.answer(message, Code::ServerFailure, &Reply::default())
            });
        }
        // Clients expect the whole chain.
        records.extend(self.addresses_elsewhere(&name, question.kind).await);
        self.finish(&question, message, Code::NoError, &mut records, by)
    }

    /// Gathers what the cluster says about a question, from name to name.
    fn follow(&self, question: &Question, records: &mut Vec<Record>) -> Way {
        let services = self.services.read();
        let mut name = question.name.clone();
        for _ in 0..DEPTH {
            let labels: Vec<&str> = name.split('.').filter(|label| !label.is_empty()).collect();
            let found = match look_up(&services, &self.domain, &labels) {
                Found::Foreign => return Way::Elsewhere(name),
                // Nobody may believe that a name isn't there because this node has just started.
                _ if !services.are_complete() => return Way::End(Code::ServerFailure),
                Found::Nothing if records.is_empty() => return Way::End(Code::NameError),
                Found::Nothing => return Way::End(Code::NoError),
                Found::Records(found) => found,
            };
            records.extend(found.into_iter().filter(|(_, data)| data.fits(question.kind)));
            match records.last() {
                Some((_, Data::Cname(next))) if question.kind != kind::CNAME => {
                    name = next.trim_end_matches('.').to_lowercase();
                }
                _ => break,
            }
        }
        Way::End(Code::NoError)
    }

    fn finish(
        &self,
        question: &Question,
        message: &[u8],
        code: Code,
        records: &mut [Record],
        by: Transport,
    ) -> Vec<u8> {
        // Who takes the first of several addresses is to find another one each time.
        if !records.is_empty() && !matches!(records[0].1, Data::Cname(_)) {
            let turn = usize::from(question.id) % records.len();
            records.rotate_left(turn);
        }
        let room = match by {
            Transport::Tcp => MESSAGE,
            Transport::Udp => question.room(),
        };
        question.answer(message, code, &Reply { domain: &self.domain, records, ttl: TTL, room })
    }

    /// The names and addresses that other servers know for a name.
    async fn addresses_elsewhere(&self, name: &str, wanted: u16) -> Vec<Record> {
        let message = Question::about(name, wanted);
        let Ok(question) = Question::read(&message) else { return Vec::new() };
        for by in [Transport::Udp, Transport::Tcp] {
            let known = self.others.known(&question, &message);
            let answer = match known {
                Some(answer) => Some(answer),
                None => self.others.ask(&question, &message, by).await,
            };
            match answer.as_deref().and_then(Foreign::read) {
                Some(answer) if answer.is_cut => {}
                Some(answer) => return answer.records,
                None => return Vec::new(),
            }
        }
        Vec::new()
    }
}
