//! The laws for input from outside: messages, manifests, and a module's calls of its host.
//!
//! Each law takes bytes and panics if they break it. The tests of this suite run the laws on the seeds in `fuzz/seeds`
//! and on changed ones, and the targets in `fuzz/` run them on inputs of libFuzzer.

use std::cell::RefCell;

use bowline_agents::{Content, Draft, Handled, Manifest, Performative, Workbench, deployment_hash};
use serde_json::json;

/// Gas of one call: enough for most inputs, and too little for some.
const GAS: u64 = 5_000_000;

/// A message that was read is printed as the same message, and its content stays as it was written.
pub(crate) fn message(bytes: &[u8]) {
    let Ok(draft) = serde_json::from_slice::<Draft>(bytes) else { return };
    let content = draft.content.as_str();
    let is_as_written = bytes.windows(content.len()).any(|written| written == content.as_bytes());
    assert!(is_as_written || content == "null", "{content}");
    let printed = serde_json::to_string(&draft).unwrap();
    let read = serde_json::from_str::<Draft>(&printed).unwrap_or_else(|error| panic!("{error}: {printed}"));
    assert_eq!(read, draft, "{printed}");
}

/// A manifest that was read is printed as the same manifest, with the same problems and the same hash for its
/// signature.
pub(crate) fn manifest(bytes: &[u8]) {
    let Ok(manifest) = serde_json::from_slice::<Manifest>(bytes) else { return };
    let printed = serde_json::to_string(&manifest).unwrap();
    let read =
        serde_json::from_str::<Manifest>(&printed).unwrap_or_else(|error| panic!("{error}: {printed}"));
    assert_eq!(read, manifest, "{printed}");
    assert_eq!(read.problems(), manifest.problems());
    let hash = |manifest| deployment_hash(&"agent".parse().unwrap(), b"", manifest).ok();
    assert_eq!(hash(&read), hash(&manifest), "{printed}");
    // A manifest without a problem can be signed. Problems of tools are only found by the node.
    let is_whole = manifest.problems().is_empty() && manifest.tools.is_empty();
    assert!(hash(&manifest).is_some() || !is_whole, "{printed}");
}

/// No call harms its host or takes more than its gas. A failed call has sent nothing, and the next call works as usual.
pub(crate) fn abi(bytes: &[u8]) {
    let [handled, next] = asked([bytes, &[]]);
    // The start of the instance has the same amount of gas.
    assert!(handled.gas_used <= 2 * GAS, "{handled:?}");
    assert!(handled.problem.is_none() || handled.sent.is_empty(), "{handled:?}");
    for draft in &handled.sent {
        message(&serde_json::to_vec(draft).unwrap());
    }
    assert_eq!((next.problem, next.sent.len()), (None, 0));
}

/// Lets a new agent make the host calls that these bytes describe, one message after the other.
pub(crate) fn asked<const N: usize>(programs: [&[u8]; N]) -> [Handled; N] {
    thread_local! {
        // Compiled once, since most inputs take less time than that.
        static ASKER: RefCell<Workbench> = RefCell::new(asker());
    }
    ASKER.with_borrow_mut(|asker| {
        asker.forget();
        programs.map(|program| asker.handle(Draft::to("asker", Performative::Request, spelled(program))))
    })
}

fn asker() -> Workbench {
    let manifest = json!({
        "resources": { "gas": GAS, "storage_kib": 1, "sends": 20 },
        "environment": { "key": "value" },
        "tools": { "search": { "kind": "http", "url": "http://tools.example" } },
    });
    let code = wat::parse_str(include_str!("asker.wat")).unwrap();
    Workbench::new("asker".parse().unwrap(), &code, serde_json::from_value(manifest).unwrap()).unwrap()
}

/// Bytes as the module reads them: two letters for each.
fn spelled(program: &[u8]) -> Content {
    let letter = |half: u8| char::from(b'a' + half);
    let letters: String = program.iter().flat_map(|byte| [letter(byte >> 4), letter(byte & 15)]).collect();
    Content::of(&letters).unwrap()
}
