//! Picks devices for all requests of a pod on one node: depth first, and for a bounded number of steps,
//! since constraints make the problem NP-hard.

use super::pools::{Counters, Device};
use super::request::{Alternative, Unallocated};
use std::collections::{BTreeSet, HashSet};
use std::ops::{Add, Sub};
use std::ptr;

/// The API's limit on results per claim.
pub(super) const MAX_PER_CLAIM: usize = 32;
/// Bounds the depth of the recursion.
const MAX_PER_POD: usize = 256;

/// An alternative of a request, with its candidate devices when other requests are ignored.
pub(super) struct Offer<'a> {
    pub claim: &'a Unallocated,
    pub alternative: &'a Alternative,
    pub count: usize,
    pub devices: Vec<&'a Device>,
}

/// A chosen device and the request that it satisfies.
pub(super) type Pick<'a> = (&'a Offer<'a>, &'a Device);

/// The reason why a device could not be chosen.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Obstacle<'a> {
    Constraint(&'a str),
    Counters,
    Picked,
    Limit,
}

struct OutOfSteps;

struct Search<'a, 's> {
    picks: Vec<Pick<'a>>,
    left: Counters<'a>,
    steps: &'s mut usize,
    met: BTreeSet<Obstacle<'a>>,
}

/// Satisfies each request with one of its offers, preferring earlier ones, or returns why it cannot. Each device that
/// is tried uses one of `steps`.
pub(super) fn search<'a>(
    requests: &'a [Vec<Offer<'a>>],
    left: Counters<'a>,
    steps: &mut usize,
) -> Result<Vec<Pick<'a>>, String> {
    enough_in_all(requests)?;
    let allowed = *steps;
    let mut search = Search { picks: Vec::new(), left, steps, met: BTreeSet::new() };
    let outcome = match search.satisfy(requests) {
        Ok(true) => return Ok(search.picks),
        Ok(false) => "no combination of devices fits".into(),
        Err(OutOfSteps) => format!("no combination of devices found in {allowed} steps"),
    };
    let met = search.met.iter().map(|obstacle| match obstacle {
        Obstacle::Constraint(attribute) => format!("constraint on {attribute}"),
        Obstacle::Counters => "shared counters".into(),
        Obstacle::Picked => "requests compete for the same devices".into(),
        Obstacle::Limit => format!("at most {MAX_PER_CLAIM} per claim and {MAX_PER_POD} per pod"),
    });
    Err(format!("{outcome} ({})", met.collect::<Vec<_>>().join(", ")))
}

/// Rejects early a case such as nine requests for eight devices, for which the search would try every order.
fn enough_in_all(requests: &[Vec<Offer<'_>>]) -> Result<(), String> {
    let exclusive = requests.iter().filter(|all| all.iter().all(|o| !o.alternative.admin_access));
    let wanted: usize = exclusive.clone().filter_map(|all| all.iter().map(|o| o.count).min()).sum();
    let free: HashSet<_> = exclusive.flatten().flat_map(|o| &o.devices).map(|d| &d.id).collect();
    if wanted > free.len() {
        return Err(format!(
            "all requests together need {wanted} devices, {} available",
            free.len()
        ));
    }
    Ok(())
}

impl<'a> Search<'a, '_> {
    fn satisfy(&mut self, requests: &'a [Vec<Offer<'a>>]) -> Result<bool, OutOfSteps> {
        let Some((offers, later)) = requests.split_first() else { return Ok(true) };
        for offer in offers {
            if self.pick(offer, offer.count, &offer.devices, later)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Picks `count` of these devices, in order so that each set is tried once, then continues with `later`.
    fn pick(
        &mut self,
        offer: &'a Offer<'a>,
        count: usize,
        mut from: &'a [&'a Device],
        later: &'a [Vec<Offer<'a>>],
    ) -> Result<bool, OutOfSteps> {
        if count == 0 {
            return self.satisfy(later);
        }
        let consumes = !offer.alternative.admin_access;
        while from.len() >= count
            && let Some((&device, rest)) = from.split_first()
        {
            from = rest;
            *self.steps = self.steps.checked_sub(1).ok_or(OutOfSteps)?;
            if let Some(obstacle) = self.obstacle(offer, device) {
                self.met.insert(obstacle);
                continue;
            }
            self.picks.push((offer, device));
            if consumes {
                device.account(&mut self.left, Sub::sub);
            }
            if self.pick(offer, count - 1, rest, later)? {
                return Ok(true);
            }
            if consumes {
                device.account(&mut self.left, Add::add);
            }
            self.picks.pop();
        }
        Ok(false)
    }

    fn obstacle(&self, offer: &Offer<'a>, device: &Device) -> Option<Obstacle<'a>> {
        let Offer { claim, alternative, .. } = *offer;
        let of_claim = || self.picks.iter().filter(|(other, _)| ptr::eq(other.claim, claim));
        if of_claim().count() == MAX_PER_CLAIM || self.picks.len() == MAX_PER_POD {
            return Some(Obstacle::Limit);
        }
        // Admin access can share a device with other claims, but no claim gets the same device twice.
        let excludes = |other: &Offer<'_>| {
            ptr::eq(other.claim, claim)
                || !(alternative.admin_access || other.alternative.admin_access)
        };
        if self.picks.iter().any(|(other, picked)| ptr::eq(*picked, device) && excludes(other)) {
            return Some(Obstacle::Picked);
        }
        if !alternative.admin_access && !device.fits(&self.left) {
            return Some(Obstacle::Counters);
        }
        let mut constraints =
            claim.constraints.iter().filter(|c| alternative.is_among(&c.requests));
        let broken = constraints.find(|c| {
            let value = device.attribute(&c.attribute);
            let mut peers = of_claim().filter(|(other, _)| other.alternative.is_among(&c.requests));
            value.is_none()
                || peers.any(|(_, peer)| (peer.attribute(&c.attribute) == value) == c.distinct)
        })?;
        Some(Obstacle::Constraint(&broken.attribute))
    }
}
