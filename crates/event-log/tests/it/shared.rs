//! Tests that each reader of a stream gets every event in order, and that all readers share one copy of a
//! large event.

use std::sync::Arc;

use bowline_event_log::StreamPageCacheRegistry;
use bowline_ves::{Draft, sign_envelope};

use crate::events::{agent_key, draft, new_stream, verified};
use crate::support::{TestEventLog, within_deadline};

/// The sequence number of the large event.
const LARGE: u64 = 4;

#[tokio::test]
async fn readers_hold_one_copy_of_a_large_event() {
    let line = TestEventLog::start().await;
    let stream = new_stream();
    line.append_new_events(stream, 3).await;
    let large = Draft { payload: format!("\"{}\"", "x".repeat(100_000)).into(), ..draft(stream) };
    line.append(vec![verified(sign_envelope(large, &agent_key()).unwrap())]).await;
    let streams =
        StreamPageCacheRegistry::new(line.handle.reader.clone(), |event| event.receipt.sequence_number);
    let mut readers = [1, 2, LARGE].map(|from| (from, streams.reader(stream, from)));
    let mut held = Vec::new();
    for (from, reader) in &mut readers {
        for number in *from..=LARGE {
            let event = within_deadline(reader.next()).await.unwrap();
            assert_eq!(*event, number);
            if number == LARGE {
                held.push(event);
            }
        }
    }
    assert!(held.iter().all(|event| Arc::ptr_eq(event, &held[0])));

    line.append_new_events(stream, 1).await;
    for (_, reader) in &mut readers {
        assert_eq!(*within_deadline(reader.next()).await.unwrap(), LARGE + 1);
    }
}
