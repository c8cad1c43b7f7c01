//! A passkey and its assertion as JSON, and on the following lines raw client data and authenticator data.
//!
//! Nothing panics, and no input verifies for a challenge that its client data lacks.
#![no_main]

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bowline_workflow::passkey::{Assertion, Credential, RelyingParty};

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    let mut lines = bytes.splitn(3, |byte| *byte == b'\n');
    let Ok((passkey, mut assertion)) =
        serde_json::from_slice::<(Credential, Assertion)>(lines.next().unwrap_or_default())
    else {
        return;
    };
    for (member, raw) in
        [&mut assertion.client_data_json, &mut assertion.authenticator_data].into_iter().zip(lines)
    {
        *member = URL_SAFE_NO_PAD.encode(raw);
    }
    let site =
        RelyingParty { id: "bowline.example".to_owned(), origin: "https://bowline.example".to_owned() };
    let valid = [&[1, 2], &[1, 3]]
        .into_iter()
        .filter(|challenge| assertion.verify(&passkey, &site, &challenge[..]).is_ok());
    assert!(valid.count() < 2);
    passkey.fingerprint();
});
