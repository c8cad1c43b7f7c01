//! Renders a proof as an HTML page: the request, each action with its actor and time, and the command that
//! verifies the proof. The page is printable and loads no external resources.
//!
//! It is rendered only from a verified proof. All user-supplied text is escaped.

use std::fmt::Write as _;

use bowline_ves::Hash;

use super::{Pins, Proven, ProvenAction, UNPROVEN};
use crate::card::ApprovalSummaryCard;
use crate::definition::Outcome;

const STYLE: &str = "\
body{font:15px/1.5 system-ui,sans-serif;color:#1a1a1a;max-width:60rem;margin:2rem auto;padding:0 1rem}\
h1{font-size:1.6rem;margin:0}h2{font-size:1.1rem;margin:2rem 0 .5rem}\
table{border-collapse:collapse;width:100%}th,td{text-align:left;vertical-align:top;padding:.35rem .6rem;border-bottom:1px solid #ccc}\
th{font-weight:600}code,pre{font:12px/1.5 ui-monospace,monospace;overflow-wrap:anywhere;white-space:pre-wrap}\
pre{background:#f4f4f4;padding:.6rem;margin:0}.approved{color:#176b2c}.rejected,.cancelled{color:#a32020}\
@media print{body{margin:0;max-width:none;font-size:10pt}h2{break-after:avoid}tr{break-inside:avoid}pre{background:none;border:1px solid #ccc}}\
@page{margin:18mm}";

/// Escapes text for HTML. Characters that would reorder or hide the surrounding text are shown as their code
/// points.
fn escape_html(text: &str) -> String {
    let mut safe = String::with_capacity(text.len());
    for character in html_escape::encode_quoted_attribute(text).chars() {
        match character {
            '\u{61c}'
            | '\u{200b}'..='\u{200f}'
            | '\u{202a}'..='\u{202e}'
            | '\u{2060}'..='\u{206f}'
            | '\u{feff}' => {
                // Writing to a string cannot fail.
                let _ = write!(safe, "⟨{:04x}⟩", u32::from(character));
            }
            character => safe.push(character),
        }
    }
    safe
}

/// Renders two-column table rows. The values must already be escaped.
fn render_table_rows(rows: &[(&str, String)]) -> String {
    rows.iter().fold(String::new(), |mut rows, (name, value)| {
        // Writing to a string cannot fail.
        let _ = write!(rows, "<tr><th scope=\"row\">{name}</th><td>{value}</td></tr>");
        rows
    })
}

fn render_code(text: impl ToString) -> String {
    format!("<code>{}</code>", escape_html(&text.to_string()))
}

fn render_card(card: &ApprovalSummaryCard) -> String {
    let mut html = "<h2>What was requested</h2>\n".to_owned();
    // Writing to a string cannot fail.
    for warning in &card.warnings {
        let _ = writeln!(html, "<p class=\"rejected\">{}</p>", escape_html(warning));
    }
    let facts: Vec<_> = card.facts().into_iter().map(|(label, value)| (label, escape_html(value))).collect();
    let _ = writeln!(html, "<table>{}</table>", render_table_rows(&facts));
    for section in card.sections() {
        let _ = writeln!(
            html,
            "<h3>{}</h3>\n<pre>{}</pre>",
            section.title,
            escape_html(&section.lines.join("\n"))
        );
    }
    html
}

fn render_timeline(steps: &[ProvenAction]) -> String {
    steps.iter().fold(String::new(), |mut rows, step| {
        let on_behalf_of = step.on_behalf_of.as_ref().map(|name| format!(" for {}", escape_html(name)));
        let roles: Vec<&str> = step.roles.iter().map(String::as_str).collect();
        let _ = write!(
            rows,
            "<tr><td>{}</td><td>{}</td><td>{}{}</td><td>{}</td><td>{}</td><td>{}</td><td>{}</td></tr>",
            step.number,
            step.at,
            escape_html(&step.actor),
            on_behalf_of.unwrap_or_default(),
            escape_html(&roles.join(", ")),
            step.method.word(),
            escape_html(&step.told),
            render_code(step.event_id),
        );
        rows
    })
}

/// Renders the page for a verified approval. `file` is the SHA-256 of the proof file, which the page uses to
/// identify it.
pub fn page(proven: &Proven, file: &Hash, trusted: &Pins) -> String {
    let Proven { tenant_id, instance, steps, anchors, .. } = proven;
    let title = escape_html(&instance.title);
    let class = match instance.outcome() {
        Some(Outcome::Approved) => "approved",
        Some(Outcome::Rejected) => "rejected",
        Some(Outcome::Cancelled | Outcome::Expired | Outcome::Undetermined) => "cancelled",
        None => "open",
    };
    let state = instance.here().map_or_else(String::new, |state| escape_html(&state.name));
    let workflow = format!(
        "{}, version {}, SHA-256 {}",
        escape_html(&instance.definition.name),
        instance.workflow_version,
        render_code(instance.workflow_hash)
    );
    let card = render_card(&ApprovalSummaryCard::from_instance(instance));
    let about = render_table_rows(&[
        ("Status", format!("<strong class=\"{class}\">{}</strong>, in the state {state}", instance.status())),
        ("Organization", render_code(tenant_id)),
        ("Requested by", escape_html(&instance.requester.name)),
        ("Signed data", render_code(&instance.data)),
        ("Workflow", workflow),
        ("Approval", render_code(instance.id)),
    ]);
    let documents = instance.documents.iter().fold(String::new(), |mut rows, (name, document)| {
        let name = escape_html(name);
        let hash = render_code(document.sha256);
        let _ = write!(rows, "<tr><td>{name}</td><td>{}</td><td>{hash}</td></tr>", document.bytes);
        rows
    });
    let documents = match documents.is_empty() {
        true => "<p>None.</p>".to_owned(),
        false => format!("<table><tr><th>Name</th><th>Bytes</th><th>SHA-256</th></tr>{documents}</table>"),
    };
    let wallets =
        steps.iter().filter_map(|step| Some((escape_html(&step.actor), render_code(step.wallet.as_ref()?))));
    let passkeys = steps.iter().filter_map(|step| {
        Some((format!("a passkey of {}", escape_html(&step.actor)), render_code(step.passkey?)))
    });
    let mut keys: Vec<(String, String)> = steps
        .iter()
        .map(|step| (escape_html(&step.key_holder), render_code(step.key)))
        .chain(wallets)
        .chain(passkeys)
        .collect();
    keys.sort();
    keys.dedup();
    let keys: String =
        keys.iter().map(|(name, key)| format!("<tr><td>{name}</td><td>{key}</td></tr>")).collect();
    let chains = anchors.iter().fold(String::new(), |mut rows, anchor| {
        let transaction = anchor.tx_hash.map_or_else(String::new, render_code);
        let root = render_code(anchor.merkle_root);
        let _ = write!(rows, "<tr><td>{}</td><td>{transaction}</td><td>{root}</td></tr>", anchor.chain_id);
        rows
    });
    let chains = match chains.is_empty() {
        true => String::new(),
        false => format!(
            "<h2>Claimed on external chains, not checked</h2>\n<table><tr><th>Chain</th><th>Transaction</th><th>Root to compare</th></tr>{chains}</table>\n"
        ),
    };
    let pins: Vec<_> = trusted.sequencer_keys.iter().map(render_code).collect();
    let unpinned = pins.is_empty().then(|| "Not pinned: anyone could have made this proof.".to_owned());
    let caveats: String = unpinned
        .into_iter()
        .chain(instance.concerns())
        .map(|text| format!("<p class=\"rejected\">{}</p>\n", escape_html(&text)))
        .collect();
    let roots = if trusted.roots.is_empty() { " The Merkle roots are not signed." } else { "" };
    let sequencer = match pins.is_empty() {
        false => format!("This page was generated using the sequencer's key {}.", pins.join(" or ")),
        true => "This page was generated using the sequencer's key from the proof file. Compare it with a key that you trust."
            .to_owned(),
    };
    format!(
        "<!doctype html>\n<html lang=\"en\"><head><meta charset=\"utf-8\">\
         <meta http-equiv=\"Content-Security-Policy\" content=\"default-src 'none'; style-src 'unsafe-inline'\">\
         <meta name=\"viewport\" content=\"width=device-width\"><title>{title}</title><style>{STYLE}</style></head><body>\n\
         {caveats}<h1>{title}</h1>\n<table>{about}</table>\n{card}\
         <h2>What was done</h2>\n<table><tr><th>Event</th><th>When (UTC)</th><th>Who</th><th>Roles</th><th>Known by</th><th>What</th><th>Id</th></tr>{timeline}</table>\n\
         <h2>Documents</h2>\n{documents}\n\
         <h2>Keys that signed</h2>\n<table><tr><th>Held by</th><th>Ed25519 key, wallet or passkey</th></tr>{keys}</table>\n{chains}\
         <h2>How to check it</h2>\n\
         <p>This page proves nothing by itself. Its proof is the file whose SHA-256 is {file}. With it, and without any server:</p>\n\
         <pre>bowline verify approval approval.json --sequencer-key HEX --document FILE</pre>\n\
         <p>{sequencer} The check follows every event by the workflow's own rules, and names the first that does not hold. \
         Not proven: {UNPROVEN}.{roots}</p>\n</body></html>\n",
        timeline = render_timeline(steps),
        file = render_code(file),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn markup_and_direction_controls_are_escaped() {
        assert_eq!(
            escape_html("<a href='x'>\"&\"</a>"),
            "&lt;a href=&#x27;x&#x27;&gt;&quot;&amp;&quot;&lt;/a&gt;"
        );
        assert_eq!(escape_html("A\u{202e}gnp"), "A⟨202e⟩gnp");
        assert_eq!(
            render_table_rows(&[("a", "b".to_owned())]),
            "<tr><th scope=\"row\">a</th><td>b</td></tr>"
        );
    }
}
