//! The stored state of a certificate's orders, and the times that follow from it. Pure.
//!
//! A record is a Secret in `kube-system`. It holds the key of a pending order, and no tenant can reset its limits.

use super::digest;
use super::dns::TxtRecord;
use super::requests::Request;
use crate::common::{after, fnv32};
use jiff::{SignedDuration, Timestamp};
use rkube_api::extensions::acme::{Cause, Problem};
use rkube_api::tls_secret::Leaf;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The delays after the CA has rejected an order.
const REJECTION_DELAY_MINUTES: [i64; 4] = [1, 10, 100, 24 * 60];
/// The delays after a failure that counts against no limit of the CA.
const INTERRUPTION_DELAY_SECONDS: [i64; 5] = [2, 10, 30, 60, 300];
/// Let's Encrypt allows five failed validations of a name in an hour.
const MAX_ORDERS_PER_HOUR: usize = 4;
pub const HOUR: SignedDuration = SignedDuration::from_hours(1);
/// A certificate with less than this lifetime is renewed after half of it.
const SHORT_LIFETIME: SignedDuration = SignedDuration::from_hours(10 * 24);

/// The pending order, the recent outcomes and the backoff of one [`Request`].
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct IssuanceRecord {
    pub request: Request,
    /// The version of the requesting objects at the last attempt.
    pub version: String,
    pub order: Option<PendingOrder>,
    /// When the recent orders ended, except for regular renewals.
    pub orders: Vec<Timestamp>,
    pub issued_at: Timestamp,
    pub problem: Option<Problem>,
    pub rejections: usize,
    pub interruptions: usize,
    /// The end of the backoff, which a new version skips.
    pub retry_at: Timestamp,
    /// The CA's `Retry-After`, which nothing skips.
    pub held_until: Timestamp,
    pub advice: Advice,
}

/// What a new leader needs to resume an order.
#[derive(Clone, Default, PartialEq, Deserialize, Serialize)]
pub struct PendingOrder {
    pub url: String,
    /// The certificate's private key, in PEM.
    pub key: String,
    /// The token and the response of each host's HTTP-01 challenge.
    pub challenges: BTreeMap<String, (String, String)>,
    /// The records of DNS-01 challenges that may have been published.
    #[serde(default, rename = "txtRecords", skip_serializing_if = "BTreeSet::is_empty")]
    pub txt_records: BTreeSet<TxtRecord>,
}

impl std::fmt::Debug for PendingOrder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.url)
    }
}

/// The CA's renewal information (RFC 9773).
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Advice {
    /// The digest of the certificate that it applies to.
    pub certificate: String,
    pub window: Option<[Timestamp; 2]>,
    pub check_at: Timestamp,
}

/// How an attempt failed.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub enum Failure {
    /// The order is over.
    Rejected(Problem),
    /// The order, if there is one, can be resumed.
    Interrupted(Problem),
}

impl IssuanceRecord {
    pub fn advice_for(&self, leaf: &Leaf) -> Option<&Advice> {
        let is_about_leaf = self.advice.certificate == digest(&leaf.der);
        is_about_leaf.then_some(&self.advice)
    }

    /// A time in the window that the CA suggests, if that is plausible, or else after a share of the lifetime.
    pub fn renewal_at(&self, leaf: &Leaf) -> Timestamp {
        let (start, delay) = match self.advice_for(leaf).and_then(|advice| advice.window) {
            Some([start, end]) if start < end && end <= leaf.not_after => {
                // The CA's clients spread over the window, and each leader must choose the same time.
                let percent = (fnv32([leaf.der.as_slice()]) % 90) as i32;
                (start, end.duration_since(start) * percent / 100)
            }
            _ if leaf.lifetime() < SHORT_LIFETIME => (leaf.not_before, leaf.lifetime() / 2),
            _ => (leaf.not_before, leaf.lifetime() * 2 / 3),
        };
        after(start, SignedDuration::from_secs(delay.as_secs()))
    }

    /// The earliest time that the rate limits allow. They span all records with the same issuer and a common host, so
    /// that renaming a Secret or adding a host resets nothing.
    pub fn permitted_at<'a>(&self, records: impl Iterator<Item = &'a IssuanceRecord>) -> Timestamp {
        let mut limits = Vec::new();
        let mut orders: Vec<Timestamp> = Vec::new();
        for record in records {
            let has_same_issuer = record.request.issuer == self.request.issuer;
            let has_common_host = !record.request.hosts.is_disjoint(&self.request.hosts);
            if has_same_issuer && has_common_host {
                limits.push(record.held_until);
                orders.extend(&record.orders);
            }
        }
        orders.sort();
        if let Some(oldest_counted) = orders.iter().nth_back(MAX_ORDERS_PER_HOUR - 1) {
            limits.push(after(*oldest_counted, HOUR));
        }
        limits.into_iter().max().unwrap_or_default()
    }

    /// From when the record limits no other.
    pub fn obsolete_at(&self) -> Timestamp {
        self.orders.iter().map(|at| after(*at, HOUR)).fold(self.held_until, Timestamp::max)
    }

    /// Ends the pending order, and counts it against the limit.
    pub fn count_order(&mut self, now: Timestamp) {
        self.order = None;
        self.orders.retain(|at| after(*at, HOUR) > now);
        self.orders.push(now);
    }

    /// Permits the next attempt at once, as far as the rate limits do.
    pub fn reset_backoff(&mut self) {
        self.rejections = 0;
        self.interruptions = 0;
        self.retry_at = Timestamp::default();
    }

    pub fn succeed(&mut self, leaf: &Leaf, now: Timestamp) {
        let had_order = self.order.take().is_some();
        // An early repetition counts, such as after a deletion of the Secret or with a wrong clock.
        let is_early = now.duration_since(self.issued_at) < leaf.lifetime() / 4;
        if had_order && is_early {
            self.count_order(now);
        }
        self.problem = None;
        self.issued_at = now;
        self.reset_backoff();
    }

    pub fn fail(&mut self, failure: Failure, retry_after: Option<Timestamp>, now: Timestamp) {
        let (problem, delay_seconds) = match failure {
            Failure::Interrupted(problem) => {
                self.interruptions += 1;
                (problem, delay_after(self.interruptions, &INTERRUPTION_DELAY_SECONDS))
            }
            Failure::Rejected(problem) => {
                self.count_order(now);
                self.rejections += 1;
                (problem, 60 * delay_after(self.rejections, &REJECTION_DELAY_MINUTES))
            }
        };
        self.held_until = match retry_after {
            Some(until) => until,
            // The CA has not stated when its limit ends.
            None if problem.cause == Cause::RateLimited => after(now, HOUR),
            None => Timestamp::default(),
        };
        self.problem = Some(problem);
        self.retry_at = after(now, SignedDuration::from_secs(delay_seconds));
    }
}

/// The delay after one or more failures. The last of the `delays` repeats.
fn delay_after(failures: usize, delays: &[i64]) -> i64 {
    delays[failures.min(delays.len()) - 1]
}
