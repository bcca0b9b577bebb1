//! An API server for tests, which serves a fixed set of objects.

use crate::object::plain;
use crate::report::Report;
use crate::source::{ReadError, Source};
use crate::{Options, engine};
use futures::FutureExt;
use rkube_api::extensions::docker::LOCALHOST_PORTS;
use rkube_api::kinds::{self, Kind};
use rkube_api::object::{name, namespace, text};
use rkube_api::selector::LabelSelector;
use serde_json::{Value, json};
use std::cell::RefCell;

pub const NOW: &str = "2026-01-01T12:00:00Z";

/// The timestamp some seconds before [`NOW`].
pub fn ago(seconds: i64) -> String {
    (NOW.parse::<jiff::Timestamp>().unwrap() - jiff::SignedDuration::from_secs(seconds)).to_string()
}

#[derive(Default)]
pub struct Fake {
    objects: Vec<Value>,
    forbidden: Vec<String>,
    /// Bodies by the start of a path.
    responses: Vec<(String, Vec<u8>)>,
    is_past: bool,
    lacks_quorum: bool,
    is_installed: bool,
    requests: RefCell<Vec<String>>,
}

impl Fake {
    /// Serves objects. By default they are in the namespace `ns`, an hour old, and have their name as UID.
    pub fn new(objects: impl IntoIterator<Item = Value>) -> Self {
        let complete = |(i, mut object): (usize, Value)| {
            let kind = kinds::ALL.iter().find(|kind| object["kind"] == kind.name);
            let default = |field: &mut Value, value: &str| {
                if field.is_null() {
                    *field = value.into();
                }
            };
            default(&mut object["apiVersion"], kind.map_or("example.com/v1", |k| k.api_version));
            default(&mut object["metadata"]["name"], &format!("object-{i}"));
            let name = name(&object).to_owned();
            default(&mut object["metadata"]["uid"], &name);
            default(&mut object["metadata"]["creationTimestamp"], &ago(3600));
            if kind.is_none_or(|kind| kind.namespaced) {
                default(&mut object["metadata"]["namespace"], "ns");
            }
            if object["kind"] == "Event" && object["involvedObject"]["kind"] != "Node" {
                default(&mut object["involvedObject"]["namespace"], "ns");
            }
            object
        };
        Fake { objects: objects.into_iter().enumerate().map(complete).collect(), ..Fake::default() }
    }

    /// Responds 403 to every path with this segment, such as `nodes` or `log`.
    pub fn forbid(mut self, segment: &str) -> Self {
        self.forbidden.push(segment.into());
        self
    }

    /// Responds to every request that starts with `path`.
    pub fn respond(mut self, path: &str, body: Value) -> Self {
        self.responses.push((path.into(), body.to_string().into_bytes()));
        self
    }

    pub fn log(mut self, pod: &str, container: &str, text: &str) -> Self {
        let path = format!("{}/log?container={container}&", kinds::POD.path("ns", pod));
        self.responses.push((path, text.into()));
        self
    }

    /// Serves a state that is not live.
    pub fn past(self) -> Self {
        Fake { is_past: true, ..self }
    }

    /// Fails every request that has no [response](Self::respond).
    pub fn without_quorum(self) -> Self {
        Fake { lacks_quorum: true, ..self }
    }

    /// Serves an installed cluster instead of one of `rkube up`.
    pub fn installed(self) -> Self {
        Fake { is_installed: true, ..self }
    }

    pub fn explain(&self, kind: &str, wanted: &str) -> Report {
        let object = self.objects.iter().find(|o| o["kind"] == kind && name(o) == wanted);
        let objects = [object.expect("no such object").clone()];
        engine::explain(self, &objects, &self.options()).now_or_never().unwrap()
    }

    /// Surveys all namespaces.
    pub fn survey(&self) -> Report {
        engine::survey(self, "", &[], &self.options()).now_or_never().unwrap()
    }

    pub fn requests(&self) -> Vec<String> {
        self.requests.borrow().clone()
    }

    fn options(&self) -> Options {
        Options { now: NOW.parse().unwrap(), live: !self.is_past }
    }

    fn serve(&self, path: &str, query: &str) -> Option<Value> {
        if !self.is_installed
            && path == kinds::CONFIG_MAP.path(LOCALHOST_PORTS.0, LOCALHOST_PORTS.1)
        {
            return Some(json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {}}));
        }
        let kind_of = |o: &Value| Kind::find(text(&o["apiVersion"]), text(&o["kind"]));
        let is_at = |o: &&Value| kind_of(o).is_some_and(|k| k.path(namespace(o), name(o)) == path);
        if let Some(object) = self.objects.iter().find(is_at) {
            return Some(object.clone());
        }
        let within = path.split_once("/namespaces/").and_then(|(_, rest)| rest.split_once('/'));
        let within = within.map_or("", |(namespace, _)| namespace);
        let kind = kinds::ALL.iter().find(|kind| kind.collection(within) == path)?;
        let parameter = |key: &str| query.split('&').find_map(|pair| pair.strip_prefix(key));
        let selector = |key: &str| decode(parameter(key).unwrap_or_default());
        let labels = LabelSelector::parse(&selector("labelSelector=")).unwrap();
        let fields = selector("fieldSelector=");
        let items = self.objects.iter().filter(|o| {
            let holds = |(field, value): (&str, &str)| {
                let pointer = format!("/{}", field.trim_end_matches('!').replace('.', "/"));
                (o.pointer(&pointer).map(plain).unwrap_or_default() == value)
                    != field.ends_with('!')
            };
            kind_of(o) == Some(*kind)
                && (within.is_empty() || namespace(o) == within)
                && labels.matches(&o["metadata"]["labels"])
                && fields.split(',').filter_map(|term| term.split_once('=')).all(holds)
        });
        let number = |key: &str| parameter(key)?.parse::<usize>().ok();
        let start = number("continue=").unwrap_or(0);
        let limit = number("limit=").unwrap_or(usize::MAX);
        let mut items = items.skip(start);
        let page = Vec::from_iter(items.by_ref().take(limit));
        let token = items.next().map(|_| (start + limit).to_string());
        Some(json!({"metadata": {"continue": token}, "items": page}))
    }
}

fn decode(text: &str) -> String {
    let mut parts = text.split('%');
    let first = parts.next().unwrap_or_default().to_owned();
    parts.fold(first, |all, part| {
        format!("{all}{}{}", char::from(u8::from_str_radix(&part[..2], 16).unwrap()), &part[2..])
    })
}

impl Source for Fake {
    async fn get(&self, request: &str, _: &str) -> Result<Vec<u8>, ReadError> {
        self.requests.borrow_mut().push(request.into());
        let (path, query) = request.split_once('?').unwrap_or((request, ""));
        if path.split('/').any(|segment| self.forbidden.iter().any(|other| other == segment)) {
            return Err(ReadError::Forbidden);
        }
        match self.responses.iter().find(|(start, _)| request.starts_with(start)) {
            Some((_, body)) => Ok(body.clone()),
            None if self.lacks_quorum => Err(ReadError::Failed("no quorum".into())),
            None => {
                self.serve(path, query).map(|v| v.to_string().into()).ok_or(ReadError::NotFound)
            }
        }
    }
}
