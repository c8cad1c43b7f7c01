//! Formats the trace of a simulation: log lines, then the call tree with failures and backtraces.
//!
//! Contracts choose these strings, so control characters are never printed. A node that returns no trace
//! produces no lines.

use serde_json::Value;

use super::answers::readable;
use crate::terminal::output::shown;

const TEXT_CHARS_MAX: usize = 4_096;
const DATA_CHARS_MAX: usize = 120;

pub(super) fn lines(simulation: &Value) -> Vec<String> {
    let mut lines = Vec::new();
    for log in items(&simulation["logs"]) {
        lines.push(format!("log {} {}: {}", text(&log["level"]), text(&log["contract"]), text(&log["text"])));
    }
    add_calls(&mut lines, &simulation["calls"], "");
    if simulation["traceTruncated"] == true {
        lines.push("(the trace is truncated)".to_owned());
    }
    lines
}

fn add_calls(lines: &mut Vec<String>, calls: &Value, indent: &str) {
    for call in items(calls) {
        let (contract, entry, input) = (text(&call["contract"]), text(&call["entry"]), data(&call["input"]));
        lines.push(format!("{indent}call {contract} {entry}({input}), {} gas", call["gasUsed"]));
        add_calls(lines, &call["calls"], &format!("{indent}  "));
        if call["success"] == true {
            lines.push(format!("{indent}  returned {}", data(&call["return"])));
        } else {
            lines.push(format!("{indent}  failed ({}): {}", call["code"], text(&call["error"])));
            lines.extend(items(&call["backtrace"]).map(|frame| format!("{indent}    at {}", text(frame))));
        }
    }
}

fn items(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

fn text(string: &Value) -> String {
    shown(string.as_str().unwrap_or_default(), TEXT_CHARS_MAX)
}

fn data(hex: &Value) -> String {
    shown(&readable(hex.as_str().unwrap_or_default()), DATA_CHARS_MAX)
}
