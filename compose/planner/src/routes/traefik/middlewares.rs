//! Translates the middlewares of Traefik.
//!
//! Traefik runs them in the order of a list, and the built-in proxy in a fixed one: redirects, limits, access control,
//! changes of the request. A list is rejected if that difference could change what a guard or a redirect sees.

use super::headers;
use super::options::is_enabled;
use crate::model::Auth;
use crate::model::route::{Target, rate_limit};
use crate::routes::messages::UNTRANSLATED;
use crate::routes::mounted::Mounted;
use crate::routes::proxy::Label;
use crate::routes::router::Router;
use rkube_api::ingress::extensions::Substitution;
use rkube_api::ingress::is_true;
use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::time::Duration;

const TOO_LATE: &str = "the built-in proxy changes a request last; list this middleware before those that change the path or headers";

/// Why a middleware has no translation.
pub type Problem = &'static str;

/// The items of a comma-separated list.
pub fn items(list: &str) -> impl DoubleEndedIterator<Item = String> {
    list.split(',').map(str::trim).filter(|item| !item.is_empty()).map(Into::into)
}

/// A middleware, with the fields that have not been translated yet.
pub struct Middleware<'l, 'a> {
    kind: &'l str,
    /// The label at which a problem of the whole middleware is reported.
    first: &'l Label<'a>,
    /// By their names after the kind, in lower case.
    fields: BTreeMap<&'l str, &'l Label<'a>>,
}

impl<'l, 'a> Middleware<'l, 'a> {
    /// Splits the labels of one name by their kind.
    pub fn all(labels: &'l BTreeMap<String, &'l Label<'a>>) -> Vec<Self> {
        let mut by_kind = BTreeMap::new();
        for (path, &label) in labels {
            let (kind, field) = path.split_once('.').unwrap_or((path, ""));
            let new = || Middleware { kind, first: label, fields: BTreeMap::new() };
            by_kind.entry(kind).or_insert_with(new).fields.insert(field, label);
        }
        by_kind.into_values().collect()
    }

    pub fn take(&mut self, field: &str) -> Option<&'l str> {
        self.fields.remove(field).map(|label| label.value.as_str())
    }

    pub fn take_flag(&mut self, field: &str) -> bool {
        self.take(field).is_some_and(is_true)
    }

    /// Zero is the same as no value.
    pub fn take_number(&mut self, field: &str) -> Result<Option<u64>, Problem> {
        let number =
            self.take(field).map(str::parse).transpose().map_err(|_| "expected whole numbers")?;
        Ok(number.filter(|number| *number > 0))
    }

    /// The fields that begin with a prefix, without it.
    pub fn take_below(&mut self, prefix: &str) -> Vec<(String, String)> {
        let taken = self.fields.extract_if(.., |field, _| field.starts_with(prefix));
        taken
            .map(|(field, label)| (field[prefix.len()..].to_owned(), label.value.clone()))
            .collect()
    }

    /// The names of the middlewares, if this is a chain.
    pub fn take_chain(&mut self) -> &'l str {
        if self.kind == "chain" { self.take("middlewares").unwrap_or_default() } else { "" }
    }

    /// Warns that some fields have no effect.
    pub fn ignore(&mut self, is_ignored: impl Fn(&str) -> bool, reason: &str) {
        for (_, label) in self.fields.extract_if(.., |field, _| is_ignored(field)) {
            label.key.warn(format!("ignored: {reason}"));
        }
    }

    pub fn warn(&self, message: &str) {
        self.first.key.warn(message);
    }

    fn ignore_rest(&mut self, reason: &str) {
        self.ignore(|_| true, reason);
    }

    /// Applies the middleware to a router, and rejects whatever has no translation.
    pub fn apply(mut self, router: &mut Router, mounted: Option<&Mounted>) {
        // A router that redirects to HTTPS runs no further middleware.
        let Some(target) = &mut router.target else { return };
        let is_secure = router.tls.is_some();
        let redirects_to_https = match self.kind {
            "redirectscheme" => self.redirect_scheme(),
            "headers" => headers::apply(&mut self, target, &router.host, is_secure),
            "basicauth" => self.require_password(target, mounted).map(|()| false),
            _ => self.change(target, &router.paths.prefix).map(|()| false),
        };
        match redirects_to_https {
            Err(problem) => return self.first.key.reject(problem),
            Ok(true) if !is_secure => router.target = None,
            Ok(_) => {}
        }
        for label in self.fields.values() {
            label.key.reject(UNTRANSLATED);
        }
    }

    fn redirect_scheme(&mut self) -> Result<bool, Problem> {
        self.take("permanent");
        let is_usual_port = matches!(self.take("port"), None | Some("443"));
        if self.take("scheme") == Some("https") && is_usual_port {
            Ok(true)
        } else {
            Err(UNTRANSLATED)
        }
    }

    fn require_password(
        &mut self,
        target: &mut Target,
        mounted: Option<&Mounted>,
    ) -> Result<(), Problem> {
        // The application never receives the password.
        self.take("removeheader");
        target.realm = self.take("realm").map(Into::into).or(target.realm.take());
        let mut users = Vec::from_iter(items(self.take("users").unwrap_or_default()));
        if let Some(path) = self.take("usersfile") {
            let file = mounted.and_then(|mounted| mounted.read(path));
            let file = file.ok_or(
                "no mount of a proxy in this project has the file of users; list them in `users`",
            )?;
            let lines = file.text.lines().map(str::trim);
            users.extend(
                lines.filter(|line| !line.is_empty() && !line.starts_with('#')).map(Into::into),
            );
        }
        // Without users, either a field remains or the route is rejected for its empty list.
        set_once(&mut target.users, users)
    }

    /// Translates a middleware that only changes the target. The fields of an unknown one remain.
    fn change(&mut self, target: &mut Target, route_prefix: &str) -> Result<(), Problem> {
        let changes_path = !target.stripped.is_empty() || !target.rewrites.is_empty();
        match self.kind {
            "ipallowlist" | "ipwhitelist" => {
                set_once(
                    &mut target.ranges,
                    items(self.take("sourcerange").unwrap_or_default()).collect(),
                )?;
            }
            "forwardauth" if changes_path || !target.request_headers.is_empty() => {
                return Err(TOO_LATE);
            }
            "forwardauth" => {
                // The nodes' trusted proxies decide that.
                self.take("trustforwardheader");
                // It protects the memory of Traefik, whereas the built-in proxy streams that body.
                self.take("maxresponsebodysize");
                let url = self.take("address").unwrap_or_default().into();
                let headers = items(self.take("authresponseheaders").unwrap_or_default()).collect();
                set_once(&mut target.auth, Auth { url, headers })?;
            }
            "ratelimit" => self.limit_rate(target)?,
            "buffering" => {
                target.max_body = self
                    .take_number("maxrequestbodybytes")?
                    .into_iter()
                    .chain(target.max_body)
                    .min();
                self.ignore_rest(
                    "the built-in proxy streams bodies, and limits only those of requests",
                );
            }
            "compress" => {
                target.compresses |= self.take("").is_none_or(is_enabled);
                self.ignore_rest("the built-in proxy compresses text of at least 1 KiB with gzip");
            }
            "redirectregex" if changes_path => return Err(TOO_LATE),
            "redirectregex" => {
                let permanent = self.take_flag("permanent");
                target.url_redirects.push(Substitution { permanent, ..self.substitution()? });
            }
            "replacepathregex" => target.rewrites.push(self.substitution()?),
            "replacepath" => target.rewrites.push(self.literal("^.*$", "path")?),
            "addprefix" => target.rewrites.push(self.literal("^", "prefix")?),
            "retry" | "circuitbreaker" => {
                self.ignore_rest("the built-in proxy sends requests only to healthy containers")
            }
            "errors" => self.ignore_rest("clients get the application's own error pages"),
            "stripprefix" if !changes_path => self.strip_prefix(target, route_prefix)?,
            _ => {}
        }
        Ok(())
    }

    fn substitution(&mut self) -> Result<Substitution, Problem> {
        let (regex, replacement) = self
            .take("regex")
            .zip(self.take("replacement"))
            .ok_or("expected both `regex` and `replacement`")?;
        Ok(Substitution { regex: regex.into(), replacement: replacement.into(), permanent: false })
    }

    /// Replaces what an expression matches with the text of a field.
    fn literal(&mut self, regex: &str, field: &str) -> Result<Substitution, Problem> {
        let replacement = self.take(field).ok_or("expected a path")?.replace('$', "$$");
        Ok(Substitution { regex: regex.into(), replacement, permanent: false })
    }

    fn limit_rate(&mut self, target: &mut Target) -> Result<(), Problem> {
        const INVALID: Problem = "expected whole numbers, and a period such as 1s or 1m";
        let positive =
            |number: u64| u32::try_from(number).ok().and_then(NonZeroU32::new).ok_or(INVALID);
        let period = self.take("period").unwrap_or("1");
        let nanos =
            || rkube_api::duration::parse(period).and_then(|nanos| u64::try_from(nanos).ok());
        let period = period
            .parse()
            .ok()
            .map(Duration::from_secs)
            .or_else(|| nanos().map(Duration::from_nanos));
        let burst = positive(self.take_number("burst")?.unwrap_or(1))?;
        let Some(average) = self.take_number("average")? else { return Ok(()) };
        let limit = rate_limit(positive(average)?, period.ok_or(INVALID)?, burst);
        set_once(&mut target.rate_limit, limit.ok_or(INVALID)?)
    }

    fn strip_prefix(&mut self, target: &mut Target, route_prefix: &str) -> Result<(), Problem> {
        // It decides only whether an empty path is sent as `/`, which HTTP requires.
        self.take("forceslash");
        let mut prefixes = items(self.take("prefixes").unwrap_or_default());
        let first = prefixes.find(|prefix| {
            route_prefix.starts_with(prefix.as_str()) || prefix.starts_with(route_prefix)
        });
        let stripped = first.unwrap_or_default();
        // A longer prefix would apply to only some of the route's requests.
        if !route_prefix.starts_with(&stripped) {
            return Err(UNTRANSLATED);
        }
        target.stripped = stripped;
        Ok(())
    }
}

/// A route has one guard of each kind.
fn set_once<T: PartialEq>(guard: &mut Option<T>, value: T) -> Result<(), Problem> {
    if guard.as_ref().is_some_and(|earlier| *earlier != value) {
        return Err(UNTRANSLATED);
    }
    *guard = Some(value);
    Ok(())
}
