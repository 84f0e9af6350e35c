//! The files of the page, which are compiled into the program.

use hyper::StatusCode;

use crate::response::{HttpResponse, reply};

/// Pairs the path of each file in `web/` with its content.
macro_rules! files {
    ($($name:literal),* $(,)?) => {
        &[$((concat!("/", $name), include_str!(concat!("web/", $name)))),*]
    };
}

const FILES: &[(&str, &str)] = files![
    "icon.svg",
    "page.css",
    "page.js",
    "js/actions.js",
    "js/admin.js",
    "js/api.js",
    "js/browser.js",
    "js/bytes.js",
    "js/chart.js",
    "js/cluster.js",
    "js/contact.js",
    "js/dialog.js",
    "js/diff_view.js",
    "js/dom.js",
    "js/double_press.js",
    "js/editor.js",
    "js/folder.js",
    "js/format.js",
    "js/history.js",
    "js/json.js",
    "js/key.js",
    "js/leases.js",
    "js/live.js",
    "js/notations.js",
    "js/operations.js",
    "js/pager.js",
    "js/polled.js",
    "js/previewed.js",
    "js/revert.js",
    "js/routes.js",
    "js/search.js",
    "js/session.js",
    "js/shortcuts.js",
    "js/space.js",
    "js/status.js",
    "js/tree.js",
    "js/value.js",
    "js/widgets.js",
];

pub(super) fn page() -> HttpResponse {
    reply(StatusCode::OK, "text/html; charset=utf-8", include_str!("web/page.html"))
}

/// Returns a file that the page loads, or `None` if there is none at `path`.
pub(super) fn file(path: &str) -> Option<HttpResponse> {
    let (_path, content) = FILES.iter().find(|(name, _content)| *name == path)?;
    let content_type = match path.rsplit('.').next() {
        Some("css") => "text/css",
        Some("svg") => "image/svg+xml",
        _ => "text/javascript",
    };
    Some(reply(StatusCode::OK, content_type, *content))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A key or value like `<img src=x onerror=alert(1)>` must be rendered as text, also without Trusted Types.
    #[test]
    fn page_never_inserts_markup() {
        let sinks =
            ["innerHTML", "outerHTML", "insertAdjacentHTML", "document.write", "eval(", "srcdoc"];
        for (path, content) in FILES {
            for sink in sinks {
                assert!(!content.contains(sink), "{sink} in {path} interprets text as markup");
            }
        }
    }
}
