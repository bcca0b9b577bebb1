//! Virtual IPs: one node at a time holds each, and another node takes over when that one fails.
//!
//! The IPs of Services are configured in the kernel, which responds for them, so they stay in place while an agent
//! restarts. For an IP that must disappear with its process, the process responds itself ([`Addresses::of_process`])
//! and uses a [`Redirect`].

pub(crate) mod arp;
mod claims;
mod kernel;
mod link;
pub(crate) mod message;
pub(crate) mod ndp;
mod redirect;

pub use claims::ClaimEvent;
pub use redirect::Redirect;

use crate::command::{NetError, ip_batch};
use crate::route_notices::RouteNotices;
use claims::{Action, Claims};
use futures::future::select_all;
use link::{Link, NeighborSocket};
use message::{MessageKind, Received};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::time::Instant;

/// The result of [`Addresses::wait`].
pub enum Event {
    /// A frame or an error was received on the link with this index.
    Received(usize, io::Result<Received>),
    /// A probe or an announcement is due.
    Due,
    /// This machine's routes or interfaces have changed.
    Changed,
}

/// A link with addresses that this node may claim.
struct LinkState {
    socket: NeighborSocket,
    claims: Claims,
}

/// The virtual IPs that this node may claim.
#[derive(Default)]
pub struct Addresses {
    wanted: BTreeSet<IpAddr>,
    places: Vec<LinkState>,
    /// The addresses that are configured in the kernel, with their interfaces; `None` if they must be read again.
    there: Option<BTreeMap<IpAddr, String>>,
    notices: Option<RouteNotices>,
    /// The addresses are not configured in the kernel; this process responds for them.
    is_in_process: bool,
}

impl Addresses {
    /// Creates a set for which this process responds itself, so that the addresses disappear with it.
    pub fn of_process() -> Self {
        Addresses { is_in_process: true, ..Addresses::default() }
    }

    /// Sets the addresses that this node may claim. Those outside its networks are ignored.
    ///
    /// # Errors
    ///
    /// Fails if a socket or `ip` does. Repeating the call retries.
    pub async fn set(&mut self, wanted: BTreeSet<IpAddr>) -> Result<(), NetError> {
        if self.there.is_some() && self.wanted == wanted {
            return Ok(());
        }
        self.wanted = wanted;
        self.notices = if self.wanted.is_empty() {
            None
        } else {
            self.notices.take().or_else(|| Some(RouteNotices::open()))
        };
        self.refresh_links().await
    }

    /// Waits for the next event for [`Addresses::act`]. Cancel-safe.
    pub async fn wait(&mut self) -> Event {
        let next = self.places.iter().filter_map(|place| place.claims.next()).min();
        let due = async {
            match next {
                Some(at) => tokio::time::sleep_until(at.into()).await,
                None => std::future::pending().await,
            }
        };
        let places = &self.places;
        let receiving = async {
            if places.is_empty() {
                return std::future::pending().await;
            }
            let (received, at, _) =
                select_all(places.iter().map(|p| Box::pin(p.socket.next()))).await;
            Event::Received(at, received)
        };
        let notices = &mut self.notices;
        let changed = async {
            match notices {
                Some(notices) => notices.next().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            event = receiving => event,
            () = due => Event::Due,
            () = changed => Event::Changed,
        }
    }

    /// Handles an event.
    ///
    /// # Errors
    ///
    /// The same as for [`Addresses::set`].
    pub async fn act(&mut self, event: Event) -> Result<Vec<ClaimEvent>, NetError> {
        let now = Instant::now();
        let actions: Vec<(usize, Action)> = match event {
            Event::Received(at, Ok(received)) => {
                let Some(place) = self.places.get_mut(at) else { return Ok(Vec::new()) };
                if self.is_in_process {
                    place.reply(&received);
                }
                let action =
                    received.message.and_then(|message| place.claims.receive(&message, now));
                action.into_iter().map(|step| (at, step)).collect()
            }
            Event::Due => {
                let all = self.places.iter_mut().enumerate();
                all.flat_map(|(at, p)| p.claims.due(now).into_iter().map(move |d| (at, d)))
                    .collect()
            }
            Event::Changed | Event::Received(_, Err(_)) => {
                return self.refresh_links().await.map(|()| Vec::new());
            }
        };
        self.sync().await?;
        let mut events = Vec::new();
        for (at, step) in actions {
            match step {
                Action::Send(word, ip) => self.places[at].socket.broadcast(word, ip),
                Action::Report(claim_event) => events.push(claim_event),
            }
        }
        Ok(events)
    }

    /// Looks up the interfaces for the desired addresses.
    async fn refresh_links(&mut self) -> Result<(), NetError> {
        self.there = None;
        let there = self.read().await?;
        let links = if self.wanted.is_empty() {
            Vec::new()
        } else {
            link::links().map_err(NetError::Socket)?
        };
        let now = Instant::now();
        let mut left = self.wanted.clone();
        let mut old = std::mem::take(&mut self.places);
        let mut left_here = Vec::new();
        for link in links {
            let here: BTreeSet<_> =
                left.iter().copied().filter(|ip| link.net.contains(ip)).collect();
            if here.is_empty() {
                continue;
            }
            left.retain(|ip| !here.contains(ip));
            let mut place = match old.iter().position(|place| *place.socket.link() == link) {
                Some(at) => old.swap_remove(at),
                None => LinkState::open(&link)?,
            };
            place.socket.listen_for(&here).map_err(NetError::Socket)?;
            let held = there.iter().filter(|(_, device)| **device == place.socket.link().name);
            let held = held.map(|(ip, _)| *ip).collect();
            left_here.push(place.claims.set(&here, &held, now));
            self.places.push(place);
        }
        let none = BTreeSet::new();
        left_here.extend(old.iter_mut().map(|place| place.claims.set(&none, &none, now)));
        self.there = Some(there);
        self.sync().await?;
        for (place, left) in self.places.iter().chain(&old).zip(left_here) {
            left.into_iter().for_each(|ip| place.socket.broadcast(MessageKind::Probe, ip));
        }
        Ok(())
    }

    /// Configures exactly the addresses that this node holds in the kernel.
    async fn sync(&mut self) -> Result<(), NetError> {
        if self.is_in_process {
            return Ok(());
        }
        let held = self
            .places
            .iter()
            .flat_map(|place| place.claims.held().map(|ip| (ip, place.socket.link().name.clone())));
        let held: BTreeMap<IpAddr, String> = held.collect();
        let there = match self.there.take() {
            Some(there) => there,
            None => self.read().await?,
        };
        let script = kernel::script(&there, &held);
        if !script.is_empty() {
            ip_batch(&script).await?;
        }
        self.there = Some(held);
        Ok(())
    }

    async fn read(&self) -> Result<BTreeMap<IpAddr, String>, NetError> {
        if self.is_in_process {
            return Ok(BTreeMap::new());
        }
        kernel::read().await
    }
}

impl LinkState {
    fn open(link: &Link) -> Result<Self, NetError> {
        let socket = NeighborSocket::open(link).map_err(NetError::Socket)?;
        let claims = Claims::new(link.mac);
        Ok(LinkState { socket, claims })
    }

    /// Replies to a request for an address that this node holds.
    fn reply(&self, received: &Received) {
        if let Some((wanted, frame)) = &received.request
            && self.claims.held().any(|ip| ip == *wanted)
        {
            self.socket.send(frame);
        }
    }
}

/// Removes all virtual IPs from this machine, and returns how many there were.
pub async fn remove_all() -> Result<usize, NetError> {
    let mut all = Addresses::default();
    let count = all.read().await?.len();
    all.sync().await?;
    Ok(count)
}
