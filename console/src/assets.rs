//! The static files, which are embedded in the binary.

use crate::views::SECTIONS;

macro_rules! files {
    ($($name:literal),* $(,)?) => { &[$(($name, include_str!(concat!("../assets/", $name)))),*] };
}

const PAGE: &str = include_str!("../assets/index.html");

const FILES: &[(&str, &str)] = files![
    "action.css",
    "ansi.css",
    "ansi.js",
    "application.css",
    "connection.js",
    "console.css",
    "diff.css",
    "drafts.js",
    "editor.css",
    "editor.js",
    "findings.css",
    "forms.js",
    "island.js",
    "lists.css",
    "logo.svg",
    "logs.css",
    "logs.js",
    "main.js",
    "morph.js",
    "overview.css",
    "terminal.css",
    "terminal.js",
    "theme.js",
    "time.js",
    "timeline.css",
    "timeline.js",
    "yaml.js",
];

/// The content type and the content for a path. All views have the same page.
pub fn find(path: &str) -> Option<(&'static str, &'static str)> {
    if SECTIONS.contains(&path.split('/').nth(1)?) {
        return Some(("text/html; charset=utf-8", PAGE));
    }
    let wanted = path.strip_prefix("/assets/")?;
    let (name, content) = FILES.iter().find(|(name, _)| *name == wanted)?;
    let content_type = match name.rsplit_once('.')?.1 {
        "css" => "text/css; charset=utf-8",
        "js" => "text/javascript; charset=utf-8",
        _ => "image/svg+xml",
    };
    Some((content_type, content))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn assets_total_less_than_200_kb() {
        let bytes = PAGE.len() + FILES.iter().map(|(_, content)| content.len()).sum::<usize>();
        assert!(bytes < 200_000, "{bytes}");
    }

    /// A module that only an import names would cost another round trip.
    #[test]
    fn page_names_every_file() {
        for (name, _) in FILES {
            assert!(PAGE.contains(&format!("\"/assets/{name}\"")), "index.html lacks {name}");
        }
    }
}
