//! Proof bundles from an untrusted party.
//!
//! The fuzzer cannot sign, so any bundle that verifies must have exactly the events of the seed.
#![no_main]

use bowline_verify::bundle::verify;

libfuzzer_sys::fuzz_target!(|text: &str| {
    let Ok(bundle) = verify(text, &[]) else { return };
    let genuine = verify(include_str!("../seeds/proof_bundle/story"), &[]).unwrap();
    let [found, expected] = [bundle, genuine].map(|bundle| {
        let steps = bundle.steps.into_iter();
        steps.map(|step| (bowline_ves::event_signing_hash(&step.envelope), step.at)).collect::<Vec<_>>()
    });
    assert_eq!(found, expected);
});
