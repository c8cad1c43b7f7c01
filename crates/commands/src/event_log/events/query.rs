//! `bowline events query`: filters a stream's events by payload, and prints them as lines, as CSV, or as
//! hourly or daily counts.
//!
//! It reads the stream page by page and filters locally, so its cost grows with the range scanned, not with
//! the size of the result.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use bowline_client::answers::{Event, RawPage};
use bowline_client::{Call, Client};
use bowline_files::csv::{self, CsvQuoting};
use bowline_terminal::args::StreamArgs;
use bowline_terminal::context::{CommandContext, until_interrupted};
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::output;
use bowline_types::{
    EventId, FieldFilter, FieldPath, StreamId, Timestamp, block_seconds, chain_stream, json_value,
};
use clap::{Args, ValueEnum};
use serde_json::{Value, json};

use super::{format_event_line, header_line};
use crate::event_log::encryption::{DecryptArgs, parse_event};

/// The page size, in events.
const PAGE_EVENTS: u64 = 1_000;

/// The type of the event that retracts an earlier one after a chain reorg.
const RETRACTED_EVENT_TYPE: &str = "Retracted";

/// The CSV columns that precede the requested payload fields.
const CSV_COLUMNS: [&str; 4] = ["sequence_number", "time", "event_id", "event_type"];

#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  bowline events query --chain 84532 --where 'score<50,tag1=quality' --by hour\n  bowline events query \
 --where 'total>=100' --csv total,currency > orders.csv\n\nChain events use their block's time; other events use the \
 time at which they were sequenced."
)]
pub(crate) struct Options {
    #[command(flatten)]
    stream: StreamArgs,
    /// Query the events of this EVM chain
    #[arg(long, value_name = "CHAIN_ID", conflicts_with_all = ["tenant", "store"])]
    chain: Option<u64>,
    /// Only events of this type
    #[arg(long, value_name = "TYPE")]
    event_type: Option<String>,
    /// Comma-separated conditions on payload fields: =, !=, <, <=, >, >=, or ~ for a substring
    #[arg(long = "where", value_name = "CONDITIONS", value_parser = parse_filter)]
    filter: Option<FieldFilter>,
    /// Only events at or after this time, such as 2025-01-30T12:00:00Z
    #[arg(long, value_name = "TIME")]
    since: Option<Timestamp>,
    /// Only events before this time
    #[arg(long, value_name = "TIME")]
    until: Option<Timestamp>,
    /// First sequence number
    #[arg(long, value_name = "SEQ", default_value_t = 1)]
    from: u64,
    /// Last sequence number
    #[arg(long, value_name = "SEQ")]
    to: Option<u64>,
    /// Count events per interval, excluding retracted ones
    #[arg(long, value_enum, conflicts_with = "csv")]
    by: Option<CountInterval>,
    /// Print CSV with these payload fields as additional columns
    #[arg(long, value_name = "FIELDS", value_delimiter = ',')]
    csv: Option<Vec<String>>,
    /// Start the CSV with a byte order mark, which Excel needs to recognize UTF-8
    #[arg(long, requires = "csv")]
    bom: bool,
    #[command(flatten)]
    keys: DecryptArgs,
}

/// A time interval, in UTC.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum CountInterval {
    /// Starting on the hour
    Hour,
    /// Starting at midnight
    Day,
}

impl CountInterval {
    const fn secs(self) -> i64 {
        match self {
            Self::Hour => 3_600,
            Self::Day => 86_400,
        }
    }

    /// Returns the start of the interval that contains `time`.
    fn interval_start(self, time: Timestamp) -> Timestamp {
        let span_us = self.secs() * 1_000_000;
        Timestamp::from_micros(time.micros().div_euclid(span_us) * span_us)
    }
}

/// Parses a filter, with a warning for `==`. `a==1` is valid but compares with the text `=1`, which is rarely
/// intended.
fn parse_filter(text: &str) -> Result<FieldFilter, String> {
    let mut operators = text.split(',').map(|part| part.trim_start_matches(|c| !"!<>=~".contains(c)));
    if operators.any(|rest| rest.starts_with("==")) {
        output::print_message(
            "warning: `==` looks for a value that starts with `=`; use a single `=` for equality",
        );
    }
    text.parse::<FieldFilter>().map_err(|error| error.to_string())
}

pub(super) async fn run(context: &CommandContext, options: Options) -> CommandResult {
    context.reject_curl()?;
    let stream = match options.chain {
        Some(chain_id) => chain_stream(chain_id),
        None => context.stream(options.stream)?,
    };
    let client = context.client()?;
    let mut results = EventQueryOutput::new(&options, context.is_json());
    until_interrupted(read(&client, stream, &options, &mut results)).await?;
    results.finish(stream)?;
    Ok(CommandExitCode::Done)
}

async fn read(
    client: &Client,
    stream: StreamId,
    options: &Options,
    results: &mut EventQueryOutput<'_>,
) -> Result<(), CommandError> {
    let decryptor = options.keys.load()?;
    let mut next = Some(options.from);
    while let Some(from) = next {
        let call = Call::get(&["api", "v1", "ves", "events"])
            .stream(stream)
            .query("from", Some(from))
            .query("to", options.to)
            .query("limit", Some(PAGE_EVENTS));
        let page: RawPage = client.json(&call).await?;
        for raw in &page.events {
            let raw = decryptor.decrypt_event(raw.get())?;
            let event = parse_event(&raw)?;
            let payload = event.payload.as_ref().and_then(|payload| json_value(payload.get()).ok());
            let payload: Value = payload.unwrap_or_default();
            let found = ScannedEvent { time: time_of(&event, &payload), raw: &raw, event, payload };
            results.process_event(found)?;
        }
        next = page.next;
    }
    Ok(())
}

/// An event read from the stream, with its parsed payload and time.
struct ScannedEvent<'r> {
    event: Event,
    payload: Value,
    time: Timestamp,
    /// The event's JSON, as the server sent it.
    raw: &'r str,
}

impl ScannedEvent<'_> {
    fn matches_filters(&self, options: &Options) -> bool {
        options.event_type.as_ref().is_none_or(|wanted| *wanted == self.event.event_type)
            && options.since.is_none_or(|since| self.time >= since)
            && options.until.is_none_or(|until| self.time < until)
            && options
                .filter
                .as_ref()
                .is_none_or(|filter| filter.holds(|field| payload_field_text(&self.payload, field)))
    }
}

/// Prints or counts the matching events.
struct EventQueryOutput<'o> {
    options: &'o Options,
    is_json: bool,
    /// The number of events printed.
    printed: u64,
    /// The number of events in each interval, keyed by its start.
    counts: BTreeMap<Timestamp, u64>,
    /// The interval of each counted chain event, so that a retraction can decrement it.
    interval_by_event: HashMap<EventId, Timestamp>,
    /// The fields of `--where` and `--csv` that no event has had so far. `None` before the first event.
    unseen_fields: Option<BTreeSet<&'o str>>,
}

impl<'o> EventQueryOutput<'o> {
    fn new(options: &'o Options, is_json: bool) -> Self {
        Self {
            options,
            is_json,
            printed: 0,
            counts: BTreeMap::new(),
            interval_by_event: HashMap::new(),
            unseen_fields: None,
        }
    }

    fn process_event(&mut self, found: ScannedEvent<'_>) -> Result<(), CommandError> {
        let Options { filter, csv, .. } = self.options;
        let columns = csv.iter().flatten().map(String::as_str).filter(|field| !field.is_empty());
        self.unseen_fields
            .get_or_insert_with(|| filter.iter().flat_map(FieldFilter::fields).chain(columns).collect())
            .retain(|field| payload_field_text(&found.payload, field).is_none());
        if let Some(interval) = self.options.by {
            self.count(interval, &found);
            return Ok(());
        }
        if !found.matches_filters(self.options) {
            return Ok(());
        }
        self.printed += 1;
        if let Some(fields) = &self.options.csv {
            if self.printed == 1 {
                let names = csv_row(CSV_COLUMNS.into_iter().chain(fields.iter().map(String::as_str)));
                output::line(&if self.options.bom { format!("\u{feff}{names}") } else { names })?;
            }
            let ScannedEvent { event, payload, time, .. } = &found;
            let own = [
                event.sequence_number.to_string(),
                time.to_string(),
                event.event_id.to_string(),
                event.event_type.clone(),
            ];
            let requested_cells =
                fields.iter().map(|field| payload_field_text(payload, field).unwrap_or_default());
            let cells: Vec<String> = own.into_iter().chain(requested_cells).collect();
            return output::line(&csv_row(cells.iter().map(String::as_str)));
        }
        if self.is_json {
            return output::line(found.raw);
        }
        if self.printed == 1 {
            output::line(&header_line())?;
        }
        output::line(&format_event_line(found.raw)?)
    }

    fn count(&mut self, interval: CountInterval, found: &ScannedEvent<'_>) {
        if self.options.chain.is_some() && found.event.event_type == RETRACTED_EVENT_TYPE {
            let retracted = found.payload["retracts"].as_str().and_then(|id| id.parse::<EventId>().ok());
            let begin = retracted.and_then(|id| self.interval_by_event.remove(&id));
            if let Some(begin) = begin
                && let Some(count) = self.counts.get_mut(&begin)
            {
                *count -= 1;
            }
            return;
        }
        if !found.matches_filters(self.options) {
            return;
        }
        let begin = interval.interval_start(found.time);
        *self.counts.entry(begin).or_default() += 1;
        if self.options.chain.is_some() {
            self.interval_by_event.insert(found.event.event_id, begin);
        }
    }

    fn finish(self, stream: StreamId) -> Result<(), CommandError> {
        for field in self.unseen_fields.iter().flatten() {
            output::print_message(&format!("warning: no payload in this range has the field `{field}`"));
        }
        let counts = self.counts.into_iter().filter(|(_, count)| *count > 0);
        match (self.options.by, self.is_json) {
            (None, _) if self.printed == 0 => output::print_message(&format!(
                "no matching events in store {}; `bowline head` lists the streams",
                stream.store_id
            )),
            (None, _) => {}
            (Some(_), true) => {
                let spans: Vec<Value> =
                    counts.map(|(from, count)| json!({ "from": from, "count": count })).collect();
                output::line(&json!({ "data": spans }).to_string())?;
            }
            (Some(_), false) => {
                output::table(
                    ["from", "events"],
                    counts.map(|(from, count)| [from.to_string(), count.to_string()]),
                )?;
            }
        }
        Ok(())
    }
}

/// Returns the block time for a chain event, and the sequencing time for any other event.
fn time_of(event: &Event, payload: &Value) -> Timestamp {
    let is_of_chain = payload.get("block_number").is_some() && payload.get("chain_id").is_some();
    let block_time = if is_of_chain { payload.get("timestamp") } else { None };
    let block =
        block_time.and_then(|time| time.as_u64().or_else(|| time.as_str()?.parse().ok())).map(block_seconds);
    match block.and_then(|secs| i64::try_from(secs).ok()?.checked_mul(1_000_000)) {
        Some(micros) => Timestamp::from_micros(micros),
        None => event.sequenced_at.parse().unwrap_or(Timestamp::from_micros(0)),
    }
}

/// Returns the text of a payload field, given as a dotted path.
fn payload_field_text(payload: &Value, field: &str) -> Option<String> {
    // Queries also accept `a/b`.
    let with_slashes = || payload.pointer(&format!("/{}", field.replace('.', "/")));
    let found = FieldPath::new(field).find(payload).or_else(with_slashes)?;
    Some(found.as_str().map_or_else(|| found.to_string(), str::to_owned))
}

/// Formats an RFC 4180 row, without the line terminator.
fn csv_row<'c>(cells: impl Iterator<Item = &'c str>) -> String {
    csv::row(&cells.map(str::to_owned).collect::<Vec<_>>(), b',', CsvQuoting::Necessary)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn csv_quotes_commas_quotes_and_newlines() {
        let row = csv_row(["plain", "a,b", "say \"so\"", "two\nlines", ""].into_iter());
        assert_eq!(row, "plain,\"a,b\",\"say \"\"so\"\"\",\"two\nlines\",");
    }

    #[test]
    fn interval_starts_on_the_hour_or_at_midnight() {
        let time: Timestamp = "2025-06-15T15:06:40.5Z".parse().unwrap();
        assert_eq!(CountInterval::Hour.interval_start(time), "2025-06-15T15:00:00Z".parse().unwrap());
        assert_eq!(CountInterval::Day.interval_start(time), "2025-06-15T00:00:00Z".parse().unwrap());
    }
}
