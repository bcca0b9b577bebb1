//! Rewrites the links in proxied HTML pages, compressed or not. Pages are streamed and never buffered whole.

use super::links::Links;
use crate::http::body::BoxError;
use bytes::Bytes;
use flate2::Compression;
use flate2::write::{GzEncoder, MultiGzDecoder};
use futures::{Stream, StreamExt};
use http::{HeaderMap, header};
use lol_html::errors::RewritingError;
use lol_html::html_content::Element;
use lol_html::send::{HtmlRewriter, Settings};
use lol_html::{MemorySettings, element};
use parking_lot::Mutex;
use std::io::Write;
use std::sync::Arc;

/// A tag larger than this is passed through unchanged, along with the rest of the page.
const MAX_TAG_BYTES: usize = 1024 * 1024;
/// How much input is processed at a time. Compressed input may expand a thousandfold.
const CHUNK_BYTES: usize = 4096;
/// An unfinished tag of this length is parsed again only when it has doubled.
const LONG_TAG_BYTES: usize = 256;

/// The attributes that are links, by tag.
const LINKS: [(&str, &[&str]); 25] = [
    ("a", &["href"]),
    ("applet", &["codebase"]),
    ("area", &["href"]),
    ("audio", &["src"]),
    ("base", &["href"]),
    ("blockquote", &["cite"]),
    ("body", &["background"]),
    ("button", &["formaction"]),
    ("command", &["icon"]),
    ("del", &["cite"]),
    ("embed", &["src"]),
    ("form", &["action"]),
    ("frame", &["longdesc", "src"]),
    ("head", &["profile"]),
    ("html", &["manifest"]),
    ("iframe", &["longdesc", "src"]),
    ("img", &["longdesc", "src", "usemap"]),
    ("input", &["formaction", "src", "usemap"]),
    ("ins", &["cite"]),
    ("link", &["href"]),
    ("object", &["classid", "codebase", "data", "usemap"]),
    ("q", &["cite"]),
    ("script", &["src"]),
    ("source", &["src"]),
    ("video", &["poster", "src"]),
];

/// The content encoding of a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Coding {
    Plain,
    Gzip,
}

/// The coding of an HTML response, or `None` if it is not HTML or its encoding is unsupported.
pub fn page(headers: &HeaderMap) -> Option<Coding> {
    let text = |name| headers.get(name).and_then(|v: &http::HeaderValue| v.to_str().ok());
    let media_type = text(header::CONTENT_TYPE)?.split(';').next()?.trim();
    match (media_type, text(header::CONTENT_ENCODING).unwrap_or("")) {
        ("text/html", "") => Some(Coding::Plain),
        ("text/html", "gzip") => Some(Coding::Gzip),
        _ => None,
    }
}

/// The rewriter's pending output.
#[derive(Clone, Default)]
struct Written(Arc<Mutex<Vec<u8>>>);

impl Written {
    fn take(&self) -> Vec<u8> {
        std::mem::take(&mut *self.0.lock())
    }
}

impl lol_html::OutputSink for Written {
    fn handle_chunk(&mut self, chunk: &[u8]) {
        self.0.lock().extend_from_slice(chunk);
    }
}

/// Rewrites one page, chunk by chunk.
struct Rewriter {
    unpack: Option<MultiGzDecoder<Vec<u8>>>,
    /// `None` after an oversized tag; the rest of the page is then passed through.
    html: Option<HtmlRewriter<'static, Written>>,
    written: Written,
    /// The length of the unfinished tag, and the input that has not been parsed yet. Parsing restarts at the beginning
    /// of the tag, so parsing after every byte would take quadratic time.
    begun: usize,
    held: Vec<u8>,
    pack: Option<GzEncoder<Vec<u8>>>,
}

impl Rewriter {
    fn new(links: Links, coding: Coding) -> Self {
        let zips = coding == Coding::Gzip;
        let written = Written::default();
        let memory = MemorySettings::new()
            .with_max_allowed_memory_usage(MAX_TAG_BYTES)
            .with_graceful_bail_out_on_memory_limit_exceeded(true);
        let settings = Settings::new_send()
            .with_strict(false)
            .with_memory_settings(memory)
            .append_element_content_handler(element!("*", move |tag: &mut Element<'_, '_, _>| {
                let name = tag.tag_name();
                let known = LINKS.iter().find(|(known, _)| *known == name);
                for attribute in known.map_or(&[][..], |(_, attributes)| attributes) {
                    let link = tag.get_attribute(attribute);
                    if let Some(new) = link.and_then(|link| links.rewrite(&link)) {
                        tag.set_attribute(attribute, &new)?;
                    }
                }
                Ok(())
            }));
        Rewriter {
            unpack: zips.then(|| MultiGzDecoder::new(Vec::new())),
            html: Some(HtmlRewriter::new(settings, written.clone())),
            written,
            begun: 0,
            held: Vec::new(),
            pack: zips.then(|| GzEncoder::new(Vec::new(), Compression::fast())),
        }
    }

    fn feed(&mut self, plain: &[u8]) -> Result<(), BoxError> {
        self.held.extend_from_slice(plain);
        if self.begun > LONG_TAG_BYTES && self.held.len() < self.begun {
            return Ok(());
        }
        let held = std::mem::take(&mut self.held);
        self.parse(&held)?;
        let silent = self.written.0.lock().is_empty();
        self.begun = if silent { self.begun + held.len() } else { 0 };
        Ok(())
    }

    fn parse(&mut self, plain: &[u8]) -> Result<(), BoxError> {
        let Some(html) = &mut self.html else {
            self.written.0.lock().extend_from_slice(plain);
            return Ok(());
        };
        match html.write(plain) {
            // The rewriter has flushed everything that it buffered, including this input.
            Err(RewritingError::MemoryLimitExceeded(_)) => self.html = None,
            other => other?,
        }
        Ok(())
    }

    fn piece(&mut self, piece: &[u8]) -> Result<Bytes, BoxError> {
        match &mut self.unpack {
            None => self.feed(piece)?,
            Some(unpack) => {
                unpack.write_all(piece)?;
                let plain = std::mem::take(unpack.get_mut());
                self.feed(&plain)?;
            }
        }
        let plain = self.written.take();
        let Some(pack) = &mut self.pack else { return Ok(plain.into()) };
        if plain.is_empty() {
            return Ok(Bytes::new());
        }
        pack.write_all(&plain)?;
        // Flush, so that a page that is sent incrementally also arrives incrementally.
        pack.flush()?;
        Ok(std::mem::take(pack.get_mut()).into())
    }

    fn end(mut self) -> Result<Bytes, BoxError> {
        let mut rest = std::mem::take(&mut self.held);
        if let Some(unpack) = self.unpack.take() {
            rest.extend(unpack.finish()?);
        }
        self.parse(&rest)?;
        match self.html.take().map_or(Ok(()), HtmlRewriter::end) {
            Ok(()) | Err(RewritingError::MemoryLimitExceeded(_)) => {}
            Err(error) => return Err(error.into()),
        }
        let plain = self.written.take();
        let Some(mut pack) = self.pack else { return Ok(plain.into()) };
        pack.write_all(&plain)?;
        Ok(pack.finish()?.into())
    }
}

/// Rewrites the links in a streamed HTML page.
pub fn rewrite(
    pieces: impl Stream<Item = Result<Bytes, BoxError>> + Send + Unpin + 'static,
    links: Links,
    coding: Coding,
) -> impl Stream<Item = Result<Bytes, BoxError>> + Send {
    let start = (pieces, Bytes::new(), Some(Rewriter::new(links, coding)));
    let stream = futures::stream::unfold(start, |(mut pieces, mut rest, rewriter)| async move {
        let mut rewriter = rewriter?;
        while rest.is_empty() {
            match pieces.next().await {
                Some(Ok(piece)) => rest = piece,
                Some(Err(error)) => return Some((Err(error), (pieces, rest, None))),
                None => return Some((rewriter.end(), (pieces, rest, None))),
            }
        }
        let piece = rest.split_to(rest.len().min(CHUNK_BYTES));
        let written = rewriter.piece(&piece);
        let next = written.is_ok().then_some(rewriter);
        Some((written, (pieces, rest, next)))
    });
    stream.filter(|piece| futures::future::ready(!matches!(piece, Ok(bytes) if bytes.is_empty())))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Read;

    fn links() -> Links {
        Links { prefix: "/p".into(), backend: "10.0.0.1".into(), request_host: "here".into() }
    }

    /// Rewrites a page that arrives in chunks of `size` bytes.
    fn rewritten(page: &[u8], size: usize, coding: Coding) -> Result<Vec<u8>, BoxError> {
        let pieces: Vec<_> = page.chunks(size).map(|c| Ok(Bytes::copy_from_slice(c))).collect();
        let stream = Box::pin(rewrite(futures::stream::iter(pieces), links(), coding));
        let pieces: Vec<_> = futures::executor::block_on(stream.collect());
        pieces.into_iter().try_fold(Vec::new(), |mut all, piece| {
            all.extend_from_slice(&piece?);
            Ok(all)
        })
    }

    const PAGE: &str = "<!doctype html><HTML><!-- <a href=\"/x\"> --><script>\"<a href='/x'>\"</script>\
        <A class=k HREF=/one>1</a><a href='/t&amp;wo?a=\"b\"'>\u{e4}<img src=\"pic.png\" usemap=/m>\
        <p href=\"/not-a-link\"><textarea><a href=/x></textarea><a href=http://10.0.0.1/three><a b";
    const REWRITTEN: &str = "<!doctype html><HTML><!-- <a href=\"/x\"> --><script>\"<a href='/x'>\"</script>\
        <A class=k HREF=\"/p/one\">1</a><a href=\"/p/t&amp;wo?a=&quot;b&quot;\">\u{e4}<img src=\"pic.png\" usemap=\"/p/m\">\
        <p href=\"/not-a-link\"><textarea><a href=/x></textarea><a href=\"/p/three\"><a b";

    #[test]
    fn only_links_in_tag_attributes_are_rewritten() {
        for size in [1, 7, 4096] {
            let page = rewritten(PAGE.as_bytes(), size, Coding::Plain).unwrap();
            assert_eq!(String::from_utf8(page).unwrap(), REWRITTEN, "{size}");
        }
    }

    #[test]
    fn compressed_pages_stay_compressed() {
        let mut pack = GzEncoder::new(Vec::new(), Compression::fast());
        pack.write_all(PAGE.as_bytes()).unwrap();
        let packed = pack.finish().unwrap();
        for size in [1, 4096] {
            let page = rewritten(&packed, size, Coding::Gzip).unwrap();
            let mut text = String::new();
            flate2::read::GzDecoder::new(&page[..]).read_to_string(&mut text).unwrap();
            assert_eq!(text, REWRITTEN);
        }
        assert!(rewritten(b"this is not gzip at all", 4096, Coding::Gzip).is_err());
    }

    #[test]
    fn oversized_tag_is_passed_through() {
        let page = format!("<a href=/x><a title=\"{}", "y".repeat(2 * MAX_TAG_BYTES));
        let passed = rewritten(page.as_bytes(), 100, Coding::Plain).unwrap();
        assert_eq!(passed.len(), page.len() + "\"/p\"".len());
    }

    #[test]
    fn only_plain_and_gzipped_html_is_rewritten() {
        let page_of = |kind: &'static str, coding: &'static str| {
            let mut headers = HeaderMap::new();
            headers.insert(header::CONTENT_TYPE, http::HeaderValue::from_static(kind));
            if !coding.is_empty() {
                headers.insert(header::CONTENT_ENCODING, http::HeaderValue::from_static(coding));
            }
            page(&headers)
        };
        assert_eq!(page_of("text/html; charset=utf-8", ""), Some(Coding::Plain));
        assert_eq!(page_of("text/html", "gzip"), Some(Coding::Gzip));
        assert_eq!(page_of("text/html", "br"), None);
        assert_eq!(page_of("application/json", ""), None);
    }
}
