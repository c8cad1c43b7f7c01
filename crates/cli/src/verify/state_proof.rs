//! `bowline verify state-proof FILE`: whether a chain's state has an entry, or has none under a key, checked on this machine.
//!
//! The proof leads to a state root. With `--root` a person names the one that they know; with `--header` it is that of
//! a block's signed header, `--sequencer` names the key that must have signed it, and `--chain` the chain that must
//! have the block, since one key may make blocks of several. What came with the proof itself is said to be unproven.
//! Members of the files that are not checked are named, such as a block's `stateRoot` beside its signed header.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use bowline_chain::{Account, ChainId, Height, SignedHeader, StateProof};
use bowline_ves::{Hash, NewerFormat};
use clap::Args;
use serde::Deserialize;
use serde_json::json;
use serde_json::value::RawValue;

use super::read_document;
use crate::terminal::context::Context;
use crate::terminal::exit::{Exit, Failure, Outcome};
use crate::terminal::output;

/// `bowline verify state-proof`.
#[derive(Debug, Args)]
#[command(after_help = "\
Example:
  bowline chain proof acc://counter.acme count > proof.json
  bowline chain block --output json | jq -r .stateRoot      # at a node that you trust
  bowline verify state-proof proof.json --root HEX")]
pub(crate) struct Options {
    /// The proof's JSON; `-` is standard input
    file: PathBuf,
    /// The trusted state root
    #[arg(long, value_name = "HEX", value_parser = Hash::parse_hex)]
    #[arg(conflicts_with_all = ["header", "sequencer", "chain"])]
    root: Option<Hash>,
    /// A file with a block's signed header, in hex or as a block's JSON
    #[arg(long, value_name = "FILE")]
    header: Option<PathBuf>,
    /// The key that must have signed the header
    #[arg(long, value_name = "HEX")]
    sequencer: Option<Account>,
    /// The chain that the block must belong to
    #[arg(long, value_name = "ID")]
    chain: Option<ChainId>,
}

/// A proof with the header that it is for, or alone.
#[derive(Deserialize)]
#[serde(untagged)]
enum ProofFile {
    WithHeader {
        #[serde(alias = "signedHeader")]
        header: Option<Box<HeaderText>>,
        height: Option<Height>,
        proof: StateProof,
    },
    Alone(StateProof),
}

/// A signed header, in hex or within the JSON of a block.
#[derive(Deserialize)]
#[serde(untagged)]
enum HeaderText {
    Signed(SignedHeader),
    Within {
        #[serde(rename = "signedHeader")]
        signed_header: SignedHeader,
    },
}

/// A signed header of any version is longer than its signature.
const SIGNATURE_BYTES: usize = 64;

/// The members of a JSON object, by name.
type Members = BTreeMap<String, Box<RawValue>>;

/// Where the root comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Origin {
    Given,
    GivenHeader,
    Proof,
}

pub(super) fn run(context: &Context, options: Options) -> Outcome {
    let text = read_document(&options.file)?;
    reject_newer_format(&text)?;
    let parsed: ProofFile = serde_json::from_str(&text).map_err(|_| {
        Failure::usage(format!("{} is not a proof of a chain's state", options.file.display()))
            .next("get one with `bowline chain proof CONTRACT KEY`")
    })?;
    let mut beside_proof = match parsed {
        ProofFile::WithHeader { .. } => members(&text),
        ProofFile::Alone(_) => Members::new(),
    };
    let (own_header, height, proof) = match parsed {
        ProofFile::WithHeader { header, height, proof } => {
            (header.map(|header| header.signed()), height, proof)
        }
        ProofFile::Alone(proof) => (None, None, proof),
    };
    if let (Some(said), Some(signed)) = (height, own_header.as_ref().map(|own| own.header.height))
        && said != signed
    {
        return Err(Failure::no(format!(
            "the proof is for block {said}, but its header is for block {signed}"
        )));
    }
    let (given, beside_given) = options.header.as_deref().map(read_header).transpose()?.unzip();
    let origin = match (options.root, &given) {
        (Some(_), _) => Origin::Given,
        (None, Some(_)) => Origin::GivenHeader,
        (None, None) => Origin::Proof,
    };
    let header = given.or_else(|| own_header.clone());
    let root = match (options.root, &header) {
        (Some(root), _) => root,
        (None, Some(header)) => checked_root(header, options.sequencer, options.chain.as_ref())?,
        (None, None) => {
            return Err(Failure::usage("the proof contains no block, and no root was specified")
                .next("pass a trusted root with --root, or a block header with --header"));
        }
    };
    proof.verify(&root).map_err(|error| Failure::no(format!("the proof is invalid: {error}")))?;
    let header = header.filter(|_| origin != Origin::Given);
    let mut unproven = beside_given.unwrap_or_default();
    beside_proof.remove("proof");
    if height == header.as_ref().map(|signed| signed.header.height) {
        beside_proof.remove("height");
    }
    for (name, value) in beside_proof {
        match name.as_str() {
            "header" | "signedHeader" if own_header == header => {
                unproven.extend(beside_signed_header(&name, value.get()));
            }
            _ => unproven.push(name),
        }
    }
    report(context, &proof, (root, origin), header.as_ref(), options.sequencer.is_some(), &unproven)?;
    Ok(Exit::Done)
}

impl HeaderText {
    fn signed(self) -> SignedHeader {
        match self {
            Self::Signed(header) | Self::Within { signed_header: header } => header,
        }
    }
}

/// The signed header of a file, and the names of the file's other members.
fn read_header(path: &Path) -> Result<(SignedHeader, Vec<String>), Failure> {
    let text = read_document(path)?;
    let is_json = text.trim_start().starts_with(['{', '"']);
    let json = if is_json { text } else { json!(text.trim()).to_string() };
    reject_newer_format(&json)?;
    let header: HeaderText = serde_json::from_str(&json).map_err(|_| {
        Failure::usage(format!("{} has no signed header", path.display()))
            .next("get one with `bowline chain block HEIGHT --output json`")
    })?;
    Ok((header.signed(), beside_signed_header("block", &json)))
}

/// Reads only the version markers of a proof and its header, because a newer format may not parse.
fn reject_newer_format(json: &str) -> Result<(), NewerFormat> {
    // The caller reports invalid JSON.
    let file = bowline_types::json_value(json).unwrap_or_default();
    let proof = file.get("proof").unwrap_or(&file)["version"].as_u64();
    let header = ["", "/header", "/signedHeader", "/header/signedHeader"].into_iter().find_map(|pointer| {
        let hex = file.pointer(pointer)?.as_str()?;
        hex::decode(hex.trim_start_matches("0x")).ok().filter(|bytes| bytes.len() > SIGNATURE_BYTES)
    });
    let proof = proof.and_then(|version| NewerFormat::of("state proof", version, 1));
    proof.or_else(|| NewerFormat::of("block header", header?[0].into(), 1)).map_or(Ok(()), Err)
}

/// The names, under `place`, of the members of a block's JSON that no signature covers.
fn beside_signed_header(place: &str, json: &str) -> Vec<String> {
    let names = members(json).into_keys().filter(|name| name != "signedHeader");
    names.map(|name| format!("{place}.{name}")).collect()
}

/// Empty if the text is no object.
fn members(json: &str) -> Members {
    serde_json::from_str(json).unwrap_or_default()
}

/// The state root of a header whose signature is good.
fn checked_root(
    header: &SignedHeader,
    sequencer: Option<Account>,
    chain: Option<&ChainId>,
) -> Result<Hash, Failure> {
    let (height, of) = (header.header.height, &header.header.chain);
    if !header.verify() {
        return Err(Failure::no(format!("the header of block {height} has no valid signature")));
    }
    if chain.is_some_and(|chain| chain != of) {
        return Err(Failure::no(format!(
            "block {height} belongs to the chain {of}, not the specified chain"
        )));
    }
    match sequencer {
        Some(known) if known != header.header.sequencer => Err(Failure::no(format!(
            "{} signed the header of block {height}, but a different key was specified",
            header.header.sequencer
        ))),
        _ => Ok(header.header.state_root),
    }
}

fn report(
    context: &Context,
    proof: &StateProof,
    (root, origin): (Hash, Origin),
    header: Option<&SignedHeader>,
    is_pinned: bool,
    unproven: &[String],
) -> Result<(), Failure> {
    let exists = proof.value.is_some();
    let value = proof.value.as_deref().map(hex::encode);
    if context.is_json() {
        let header = header.map(|signed| &signed.header);
        return output::line(
            &json!({
                "valid": true, "exists": exists, "key": hex::encode(&proof.key), "value": value,
                "state_root": root.to_string(),
                "chain_id": header.map(|header| &header.chain), "height": header.map(|header| header.height),
                "sequencer": header.map(|header| header.sequencer),
                "root_given": origin == Origin::Given, "header_given": origin == Origin::GivenHeader,
                "sequencer_given": is_pinned, "unproven": unproven,
            })
            .to_string(),
        );
    }
    let text = |bytes: &[u8]| crate::chain::answers::readable(&hex::encode(bytes));
    let mut fields = vec![
        ("entry", told_key(&proof.key).unwrap_or_else(|| hex::encode(&proof.key))),
        ("value", proof.value.as_deref().map_or_else(|| "none: the key does not exist".to_owned(), text)),
        ("state root", root.to_string()),
    ];
    if let Some(signed) = header {
        let header = &signed.header;
        fields.push((
            "block",
            format!("{} of {}, signed by {}", header.height, header.chain, header.sequencer),
        ));
    }
    if !unproven.is_empty() {
        fields.push(("not proven", unproven.join(", ")));
    }
    output::fields(fields)?;
    output::line("the proof is valid")?;
    match origin {
        Origin::Proof if !is_pinned => output::talk(
            "note: the header came with the proof, and anyone can sign one; specify a trusted key with --sequencer",
        ),
        Origin::GivenHeader if !is_pinned => {
            output::talk("note: specify the header's expected signing key with --sequencer");
        }
        _ => {}
    }
    Ok(())
}

/// The key of a contract's storage or of an account, in words.
fn told_key(key: &[u8]) -> Option<String> {
    let text = |bytes: &[u8]| crate::chain::answers::readable(&hex::encode(bytes));
    match key.split_first()? {
        (b'a', account) => Some(format!("account {}", hex::encode(account))),
        (b'c', address) => Some(format!("contract {}", text(address))),
        (b's', rest) => {
            let (length, rest) = rest.split_first_chunk::<2>()?;
            let (address, name) = rest.split_at_checked(usize::from(u16::from_be_bytes(*length)))?;
            Some(format!("{} of {}", text(name), text(address)))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use bowline_chain::keys;

    use super::*;

    #[test]
    fn keys_of_the_state_are_told_in_words() {
        let contract = "acc://counter.acme".parse().unwrap();
        assert_eq!(told_key(&keys::storage(&contract, b"count")).unwrap(), "count of acc://counter.acme");
        let account = Account([0xab; 32]);
        assert_eq!(told_key(&keys::account(&account)).unwrap(), format!("account {account}"));
        assert_eq!((told_key(b""), told_key(b"s\x00")), (None, None));
    }
}
