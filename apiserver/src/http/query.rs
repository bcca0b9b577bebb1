//! Parsing of URL query strings.

use percent_encoding::percent_decode_str;
use rkube_api::ApiError;
use std::borrow::Cow;

/// The parameters of a query string, in order.
#[derive(Clone, Debug, Default)]
pub struct Query(Vec<(String, String)>);

impl Query {
    /// Decodes a query string. Parameters that are not valid UTF-8 are dropped.
    pub fn parse(text: &str) -> Self {
        let pair = |part: &str| {
            let (key, value) = part.split_once('=').unwrap_or((part, ""));
            Some((percent_decode(key, true)?, percent_decode(value, true)?))
        };
        Query(text.split('&').filter(|p| !p.is_empty()).filter_map(pair).collect())
    }

    /// The first value of a parameter.
    pub fn get(&self, key: &str) -> Option<&str> {
        self.0.iter().find(|(k, _)| k == key).map(|(_, v)| v.as_str())
    }

    /// The first value of a parameter that is not empty.
    pub fn text(&self, key: &str) -> Option<&str> {
        self.get(key).filter(|v| !v.is_empty())
    }

    /// The names of all parameters.
    pub fn keys(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(|(key, _)| key.as_str())
    }

    /// All values of a parameter.
    pub fn all<'a>(&'a self, key: &'a str) -> impl Iterator<Item = &'a str> {
        self.0.iter().filter(move |(k, _)| k == key).map(|(_, v)| v.as_str())
    }

    /// A boolean parameter. As in upstream, `false` and `0` are false and any other value is true.
    pub fn flag(&self, key: &str) -> Option<bool> {
        self.get(key).map(|text| text != "0" && !text.eq_ignore_ascii_case("false"))
    }

    /// Parses a parameter as an integer.
    ///
    /// # Errors
    /// 400 if the value is not an integer.
    pub fn number(&self, key: &str) -> Result<Option<i64>, ApiError> {
        self.text(key)
            .map(|v| {
                v.parse().map_err(|_| {
                    ApiError::bad_request(format!(
                        "strconv.ParseInt: parsing {v:?}: invalid syntax"
                    ))
                })
            })
            .transpose()
    }
}

/// Decodes percent encoding and, if `plus` is set, `+` as a space. Returns `None` if the result is not UTF-8.
pub fn percent_decode(text: &str, plus: bool) -> Option<String> {
    let text: Cow<'_, str> =
        if plus && text.contains('+') { text.replace('+', " ").into() } else { text.into() };
    percent_decode_str(&text).decode_utf8().ok().map(Cow::into_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn query_parameters_are_decoded() {
        let q = Query::parse("a=1&b=x%2Cy+z&command=ls&command=-l&flag&bad=%ff");
        assert_eq!(q.get("a"), Some("1"));
        assert_eq!(q.get("b"), Some("x,y z"));
        assert_eq!(q.all("command").collect::<Vec<_>>(), ["ls", "-l"]);
        assert_eq!(q.flag("flag"), Some(true));
        assert_eq!(Query::parse("a=False").flag("a"), Some(false));
        assert_eq!(q.flag("none"), None);
        assert_eq!(q.get("bad"), None);
        assert_eq!(q.number("a").unwrap(), Some(1));
        assert!(q.number("b").is_err());
        assert_eq!(percent_decode("100%", false).as_deref(), Some("100%"));
    }
}
