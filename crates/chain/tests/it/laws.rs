//! The laws for any bytes that a chain receives: a value has exactly one encoding, and no decoder panics.
//!
//! The tests run these laws on inputs of proptest and on the seeds of fuzzing, libFuzzer on bytes of its own. `formats`
//! is the chain's public interface for the tests, and the source of its formats for libFuzzer.

use bowline_ves::SecretKey;

use crate::formats::{
    Account, Block, Header, Receipt, SignedHeader, SignedTransaction, Transaction, decode_original,
};

/// Bytes at the end of a transaction.
const SIGNATURE_BYTES: usize = 64;

/// Transactions, signed or in the original's form.
pub(crate) fn transaction(bytes: &[u8]) {
    if let Ok(read) = SignedTransaction::decode(bytes) {
        let _verified = read.verify();
        made_anew(&read, bytes);
    }
    let Ok(action) = decode_original(bytes) else { return };
    let unsigned = SignedTransaction::unsigned(Transaction {
        chain: "test".parse().unwrap(),
        sender: Account::DEVELOPMENT,
        nonce: 0,
        gas_limit: 1,
        gas_price: 0,
        valid_until: 0,
        action,
    });
    // A transaction that is too long for the chain is refused here.
    if let Ok(read) = SignedTransaction::decode(unsigned.encode()) {
        assert_eq!((read.id(), read.transaction()), (unsigned.id(), unsigned.transaction()));
    }
}

/// A transaction that is made from the same fields has the same bytes, except for the sender and the signature.
fn made_anew(read: &SignedTransaction, bytes: &[u8]) {
    let fields = read.transaction().clone();
    // The version, the length of the chain's id, and that.
    let sender = 5 + fields.chain.as_str().len();
    let again = match read.is_unsigned() {
        true => SignedTransaction::unsigned(fields),
        false => SignedTransaction::sign(fields, &SecretKey::from_seed([1; 32])),
    };
    let parts =
        |bytes: &[u8]| [bytes[..sender].to_vec(), bytes[sender + 32..bytes.len() - SIGNATURE_BYTES].to_vec()];
    assert_eq!(parts(again.encode()), parts(bytes));
}

/// Headers, blocks and receipts.
pub(crate) fn header(bytes: &[u8]) {
    if let Ok(signed) = SignedHeader::decode(bytes) {
        let _is_signed = signed.verify();
        assert_eq!(signed.encode(), bytes);
    }
    if let Ok(header) = Header::decode(bytes) {
        assert_eq!(header.encode(), bytes);
    }
    if let Ok(block) = Block::decode(bytes) {
        assert_eq!(block.encode(), bytes);
    }
    if let Ok(receipt) = Receipt::decode(bytes) {
        assert_eq!(receipt.encode(), bytes);
    }
}
