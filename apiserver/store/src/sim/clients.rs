//! The users of the cluster: clients that send one request at a time to some member and retry at
//! another, and controllers that run on the leader.

use super::check::{json, number};
use super::member::Process;
use super::plan::{MS, SECOND};
use super::{Input, SimEvent, World};
use crate::codec::{ITEM_HEADER_BYTES, write_command};
use crate::command::{Command, Outcome, Precondition, Write};
use crate::error::StoreError;
use crate::member::MemberChange;
use crate::memory::view::View;
use crate::object::{Header, Key, NewObject, Object, Scope};
use crate::replica::WriteOutcome;
use std::collections::BTreeMap;
use std::sync::Arc;

/// A request to a member.
#[derive(Clone)]
pub(super) enum Request {
    /// An item with its request id.
    Write(Vec<u8>),
    /// A linearizable read.
    Read(Vec<Key>),
    /// A read of the member's local state.
    Stale(Vec<Key>),
    Change(MemberChange),
}

/// The revision and value that a reader saw for each key.
pub(super) type Seen = Vec<(Key, Option<(u64, u64)>)>;

/// The response to a request.
pub(super) enum Response {
    Written(Result<WriteOutcome, StoreError>),
    Read(Result<(u64, Seen), StoreError>),
    /// The connection was refused, so the request was not received.
    ConnectionRefused,
    /// The process died before it responded.
    ConnectionLost,
}

/// A request in flight.
pub(super) struct Call {
    origin: Origin,
    /// The member and boot that received the request.
    at: Option<(u64, u64)>,
    keys: Vec<Key>,
    /// The newest published revision when the request was sent.
    floor: u64,
    stale: bool,
    /// The write had already been applied when it was retried.
    applied: bool,
}

impl Call {
    fn of(origin: Origin) -> Self {
        Self { origin, at: None, keys: Vec::new(), floor: 0, stale: false, applied: false }
    }

    pub(super) fn sent_to(&self, id: u64, boot: u64) -> bool {
        self.at == Some((id, boot))
    }

    pub(super) fn arrived(&mut self, id: u64, boot: u64) {
        self.at = Some((id, boot));
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Origin {
    Client(usize),
    /// A controller, by member and parent.
    Controller(u64, u64),
    /// A write in a leader scope.
    Lease(usize),
    Operator,
}

#[derive(Default)]
pub(super) struct Client {
    pending: Option<Pending>,
    /// The only member that this client sends to, in the last phase of a run.
    pub(super) probe: Option<u64>,
    /// Whether a probe has completed a write, and whether it has completed a read.
    pub(super) completed: (bool, bool),
}

/// A client's pending operation.
struct Pending {
    token: u64,
    request: Request,
    /// The operation's number, if it is a write.
    operation: Option<usize>,
    tries: u32,
    /// The outcome of an earlier attempt is unknown: it may have been applied.
    unsure: bool,
}

/// The controllers' pending creates, by member and parent.
#[derive(Default)]
pub(super) struct Controllers {
    creating: BTreeMap<(u64, u64), Creating>,
}

struct Creating {
    boot: u64,
    operation: usize,
    item: Vec<u8>,
    term: u64,
    /// The outcome of the last attempt is unknown, so it is retried.
    again: bool,
}

pub(super) fn item(command: &Command) -> Vec<u8> {
    let mut item = Vec::with_capacity(ITEM_HEADER_BYTES + 256);
    // Members of the earlier release stop if a stamp reaches their log.
    write_command(&mut item, &Command { stamp: Some(Arc::default()), ..command.clone() });
    item
}

fn seen(object: &Arc<Object>) -> (u64, u64) {
    (object.revision, number(object))
}

/// True if the write was not applied and never will be.
fn is_definite(error: &StoreError) -> bool {
    !matches!(error, StoreError::Unknown)
}

impl World {
    pub(super) fn add_client(&mut self, probe: Option<u64>) {
        self.clients.push(Client { probe, ..Client::default() });
        let wait = self.random.below(50 * MS);
        self.at(wait, SimEvent::Act(self.clients.len() - 1));
    }

    // Operations.

    fn key(&mut self) -> Key {
        let name = self.random.below(self.plan.keys);
        Key::new("pods", ["x", "y"][name as usize % 2], &format!("k{name}"))
    }

    fn new_object(&mut self, number: usize) -> NewObject {
        let filler = self.random.below(self.plan.value_bytes);
        let json = json(number as u64, filler).into();
        NewObject { json, splice_at: 13, header: Header::default() }
    }

    fn request_id(&mut self) -> u128 {
        (u128::from(self.random.next()) << 64) | u128::from(self.random.next() | 1)
    }

    fn some_write(&mut self) -> Request {
        let number = self.check.operations.len();
        let key = self.key();
        let put = Write::Put(key.clone(), self.new_object(number));
        let request_id = self.request_id();
        let mut command = Command::unconditional(request_id, vec![put]);
        match self.random.below(100) {
            0..35 => {}
            35..50 => command.preconditions.push(Precondition::Absent(key)),
            50..70 => {
                // Pick a version that a client may have seen recently.
                let back = self.random.below(3);
                let at = self.check.at(&key, self.check.head().saturating_sub(back));
                let revision = at.map_or(1, |(revision, _)| revision);
                command.preconditions.push(Precondition::RevisionIs(key, revision));
            }
            70..85 => command.writes = vec![Write::Delete(key)],
            85..95 => {
                let other = self.key();
                if other != key {
                    command.writes.push(if self.random.permille(500) {
                        Write::Delete(other)
                    } else {
                        Write::Put(other, self.new_object(number))
                    });
                }
            }
            _ => {
                if let Some(child) = self.some_child() {
                    command.writes = vec![Write::Delete(child)];
                }
            }
        }
        let item = item(&command);
        self.check.begin(command);
        Request::Write(item)
    }

    /// Picks an existing child to delete.
    fn some_child(&mut self) -> Option<Key> {
        let working = self.working();
        let id = self.random.pick(&working)?;
        let process = self.machines.get(&id)?.process.as_ref()?;
        let view = View(Arc::new(process.replica.state().root.clone()));
        let children: Vec<_> = view.range(&Scope::all("children"), None).collect();
        let place = self.random.below(children.len() as u64) as usize;
        children.get(place).map(|child| child.key.clone())
    }

    // Clients.

    /// Starts a client's next operation.
    pub(super) fn act(&mut self, client: usize) {
        let probe = self.clients[client].probe;
        if self.quiet || self.clients[client].pending.is_some() {
            return;
        }
        let wanted = match (probe, self.clients[client].completed) {
            (Some(_), (true, true)) => return,
            (Some(_), (false, _)) => 0,
            (Some(_), _) => 60,
            (None, _) => self.random.below(100),
        };
        let operation = self.check.operations.len();
        let (request, operation) = match wanted {
            0..60 => (self.some_write(), Some(operation)),
            60..85 => (Request::Read(vec![self.key(), self.key()]), None),
            _ => (Request::Stale(vec![self.key(), self.key()]), None),
        };
        let pending = Pending { token: 0, request, operation, tries: 0, unsure: false };
        self.clients[client].pending = Some(pending);
        self.try_at(client);
    }

    /// Sends a client's pending request to some member.
    pub(super) fn try_at(&mut self, client: usize) {
        let ids: Vec<_> =
            self.machines.values().filter(|m| !m.gone && !m.damaged).map(|m| m.id).collect();
        let probe = self.clients[client].probe;
        let Some(to) = probe.or(self.random.pick(&ids)) else { return };
        self.tokens += 1;
        let token = self.tokens;
        let Some(pending) = &mut self.clients[client].pending else { return };
        pending.token = token;
        pending.tries += 1;
        let request = pending.request.clone();
        let operation = pending.operation;
        let (keys, stale) = match &request {
            Request::Read(keys) => (keys.clone(), false),
            Request::Stale(keys) => (keys.clone(), true),
            _ => (Vec::new(), false),
        };
        let floor = self.check.head();
        let applied = operation.is_some_and(|o| self.check.operations[o].revision.is_some());
        let call = Call { origin: Origin::Client(client), at: None, keys, floor, stale, applied };
        self.calls.insert(token, call);
        let wait = self.random.around(self.plan.client);
        self.at(wait, SimEvent::Request { to, token, request });
        let timeout = self.random.around(self.plan.client_timeout);
        self.at(timeout, SimEvent::Timeout { token });
    }

    /// Handles a request that arrives at a machine.
    pub(super) fn receive_request(&mut self, to: u64, token: u64, request: Request) {
        let boot = self.machines.get(&to).and_then(|m| m.process.as_ref()).map(|p| p.boot);
        let Some(boot) = boot else {
            let wait = self.random.around(self.plan.client);
            return self
                .at(wait, SimEvent::Response { token, response: Response::ConnectionRefused });
        };
        if let Some(call) = self.calls.get_mut(&token) {
            call.at = Some((to, boot));
        }
        self.input(to, boot, Input::Call { token, request });
    }

    /// Sends a member's response to the caller.
    pub(super) fn reply(&mut self, token: u64, response: Response) {
        let controller = self
            .calls
            .get(&token)
            .is_some_and(|c| matches!(c.origin, Origin::Controller(..) | Origin::Lease(_)));
        let wait = if controller { 0 } else { self.random.around(self.plan.client) };
        self.at(wait, SimEvent::Response { token, response });
    }

    /// Serves a read from the current state if it was confirmed, and otherwise returns the error.
    pub(super) fn served(&mut self, token: u64, p: &Process, result: Result<(), StoreError>) {
        match result {
            Ok(()) if p.reads_since_frame.contains(&token) && !p.replica.core().is_only_voter() => {
                self.fail(p.identity.member_id, "it serves a read that no other member confirmed")
            }
            Ok(()) => {
                let keys = self.calls.get(&token).map(|c| c.keys.clone()).unwrap_or_default();
                self.serve(token, p, &keys, false);
            }
            Err(error) => self.reply(token, Response::Read(Err(error))),
        }
    }

    pub(super) fn serve(&mut self, token: u64, p: &Process, keys: &[Key], stale: bool) {
        let root = &p.replica.state().root;
        let value = |key: &Key| (key.clone(), root.get(key).map(seen));
        let read = (root.revision, keys.iter().map(value).collect());
        if stale {
            self.count("stale read");
        }
        self.reply(token, Response::Read(Ok(read)));
    }

    pub(super) fn timed_out(&mut self, token: u64) {
        let Some(Call { origin: Origin::Client(client), .. }) = self.calls.get(&token) else {
            return;
        };
        let client = *client;
        self.count("client timeout");
        self.outcome_unknown(client, token, true);
    }

    /// Handles an attempt whose outcome the client does not know.
    fn outcome_unknown(&mut self, client: usize, token: u64, taken: bool) {
        self.calls.remove(&token);
        let Some(pending) = self.clients[client].pending.as_mut().filter(|d| d.token == token)
        else {
            return;
        };
        pending.unsure |= taken;
        let tries = pending.tries;
        let operation = pending.operation;
        let unsure = pending.unsure;
        let again = self.plan.retries || !taken || operation.is_none();
        if again && tries < 5 && self.random.permille(800) {
            self.count("retry");
            let wait = self.random.around(20 * MS);
            return self.at(wait, SimEvent::Retry(client));
        }
        if let Some(operation) = operation
            && !unsure
        {
            let checked = self.check.failed(operation);
            self.expect(0, checked);
        }
        self.next(client);
    }

    /// Schedules the client's next operation.
    fn next(&mut self, client: usize) {
        self.clients[client].pending = None;
        let wait = self.random.around(self.plan.think_time);
        self.at(wait, SimEvent::Act(client));
    }

    pub(super) fn responded(&mut self, token: u64, response: Response) {
        let Some(call) = self.calls.remove(&token) else { return };
        match call.origin {
            Origin::Client(client) => self.client_responded(client, token, &call, response),
            Origin::Controller(id, parent) => self.created(id, parent, &response),
            Origin::Lease(operation) => match response {
                Response::Written(Ok(WriteOutcome::Command(outcome))) => {
                    self.outcome(operation, &outcome)
                }
                Response::Written(Err(error)) if is_definite(&error) => {
                    let checked = self.check.failed(operation);
                    self.expect(0, checked);
                }
                _ => {}
            },
            Origin::Operator => self.changed(response),
        }
    }

    fn client_responded(&mut self, client: usize, token: u64, call: &Call, response: Response) {
        let Some(pending) = self.clients[client].pending.as_ref().filter(|d| d.token == token)
        else {
            return;
        };
        let operation = pending.operation;
        let unsure = pending.unsure;
        match (response, operation) {
            (Response::ConnectionLost, _) => return self.outcome_unknown(client, token, true),
            (Response::ConnectionRefused, _) => return self.outcome_unknown(client, token, false),
            (Response::Written(Ok(WriteOutcome::Command(outcome))), Some(operation)) => {
                if call.applied {
                    self.count("response from memory");
                }
                self.outcome(operation, &outcome);
                self.clients[client].completed.0 |= matches!(outcome, Outcome::Applied { .. });
            }
            (Response::Written(Err(error)), Some(operation)) => {
                self.count(match &error {
                    StoreError::NoQuorum { .. } => "no quorum",
                    StoreError::DiskFull { .. } => "refused: disk full",
                    StoreError::Unknown => "unknown",
                    _ => "other error",
                });
                if is_definite(&error) && !unsure {
                    let checked = self.check.failed(operation);
                    self.expect(0, checked);
                }
            }
            (Response::Read(Ok((revision, seen))), None) => {
                let floor = if call.stale { 0 } else { call.floor };
                let checked = self.check.read(floor, revision, &seen);
                self.expect(call.at.map_or(0, |(id, _)| id), checked);
                self.clients[client].completed.1 |= !call.stale;
            }
            (Response::Read(Err(_)), None) => self.count("failed read"),
            _ => self.fail(0, "a response to something else"),
        }
        self.next(client);
    }

    fn outcome(&mut self, operation: usize, outcome: &Outcome) {
        self.note(0, "outcome", operation as u64, 0);
        let checked = match outcome {
            Outcome::Applied { revision, objects } => {
                // The response to a repeated request contains the current objects.
                let found = objects.first().and_then(|o| o.as_ref()).map(|o| o.revision);
                self.check.acknowledged(operation, *revision, found == Some(*revision))
            }
            Outcome::Rejected { precondition, .. } => self.check.rejected(operation, *precondition),
            Outcome::Fenced { .. } => {
                self.count("fenced write");
                self.check.failed(operation)
            }
        };
        self.expect(0, checked);
    }

    // Controllers.

    /// Runs a controller, which reads its member's state and creates missing objects.
    pub(super) fn control(&mut self, id: u64, p: &mut Process) {
        let wait = self.random.around(60 * MS);
        self.at(wait, SimEvent::Input { to: id, boot: p.boot, input: Input::Control });
        let leadership = p.replica.leadership();
        if leadership.leads && !self.quiet && self.random.permille(400) {
            self.put_lease(id, p, leadership.term);
        }
        for parent in 0..self.plan.parents {
            let place = (id, parent);
            if self.controllers.creating.get(&place).is_some_and(|c| c.boot != p.boot) {
                self.controllers.creating.remove(&place);
            }
            match self.controllers.creating.get_mut(&place) {
                Some(creating) if creating.again => {
                    creating.again = false;
                    let item = creating.item.clone();
                    if creating.term != leadership.term || !leadership.leads {
                        self.controllers.creating.remove(&place);
                    } else {
                        self.create(id, parent, p, item);
                    }
                }
                None if leadership.leads && !self.quiet => {
                    let scope = Scope::namespace("children", &format!("p{parent}"));
                    let view = View(Arc::new(p.replica.state().root.clone()));
                    if view.range(&scope, None).count() < self.plan.children {
                        self.begin_creating(id, parent, p, leadership.term);
                    }
                }
                _ => {}
            }
        }
    }

    /// Renews a lease, as leader scopes do constantly. No caller waits for the result.
    fn put_lease(&mut self, id: u64, p: &mut Process, term: u64) {
        let number = self.check.operations.len();
        let request_id = self.request_id();
        let put = Write::Put(Key::new("leases", "x", "leader"), self.new_object(number));
        let mut command = Command::unconditional(request_id, vec![put]);
        command.term = Some(term);
        let item = item(&command);
        self.check.begin(command);
        self.propose_here(Origin::Lease(number), id, p, item);
    }

    fn begin_creating(&mut self, id: u64, parent: u64, p: &mut Process, term: u64) {
        let name = format!("c{:x}", self.random.next());
        let key = Key::new("children", &format!("p{parent}"), &name);
        let number = self.check.operations.len();
        let request_id = self.request_id();
        let put = Write::Put(key, self.new_object(number));
        let mut command = Command::unconditional(request_id, vec![put]);
        command.term = Some(term);
        let item = item(&command);
        let operation = self.check.begin(command);
        let creating = Creating { boot: p.boot, operation, item: item.clone(), term, again: false };
        self.controllers.creating.insert((id, parent), creating);
        self.create(id, parent, p, item);
    }

    fn create(&mut self, id: u64, parent: u64, p: &mut Process, item: Vec<u8>) {
        self.propose_here(Origin::Controller(id, parent), id, p, item);
    }

    fn propose_here(&mut self, origin: Origin, id: u64, p: &mut Process, item: Vec<u8>) {
        self.tokens += 1;
        let mut call = Call::of(origin);
        call.at = Some((id, p.boot));
        self.calls.insert(self.tokens, call);
        p.replica.propose(item, self.tokens);
    }

    fn created(&mut self, id: u64, parent: u64, response: &Response) {
        let place = (id, parent);
        let Some(creating) = self.controllers.creating.get_mut(&place) else { return };
        let operation = creating.operation;
        match response {
            Response::Written(Ok(WriteOutcome::Command(outcome))) => {
                self.controllers.creating.remove(&place);
                self.count("created child");
                self.outcome(operation, outcome);
            }
            // The outcome is known only later, so nothing else may be created meanwhile.
            Response::Written(Err(_)) => creating.again = true,
            _ => {
                self.controllers.creating.remove(&place);
            }
        }
    }

    // The operator's calls.

    /// Requests a membership change at a member.
    pub(super) fn request_change(&mut self, to: u64, change: MemberChange) {
        self.tokens += 1;
        let token = self.tokens;
        self.calls.insert(token, Call::of(Origin::Operator));
        self.at(MS, SimEvent::Request { to, token, request: Request::Change(change) });
        self.operator.token = token;
        self.at(10 * SECOND, SimEvent::Timeout { token });
    }
}
