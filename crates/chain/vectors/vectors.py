#!/usr/bin/env python3
"""Writes vectors.json: encodings, hashes, signatures, roots and proofs of the chain, made without its code.

It needs Python 3.9 and nothing else. `--check` compares the file with what it would write and changes nothing.
The rules are those of the heads of `src/model` and `src/state/tree.rs`; a difference is an error in one of the two.
"""

import hashlib
import json
import pathlib
import struct
import sys

FILE = pathlib.Path(__file__).with_name("vectors.json")


def sha256(*parts):
    return hashlib.sha256(b"".join(parts)).digest()


# Ed25519 signatures, RFC 8032 section 5.1.6.

P = 2**255 - 19
ORDER = 2**252 + 27742317777372353535851937790883648493
D = -121665 * pow(121666, P - 2, P) % P


def add(p, q):
    a, b = (p[1] - p[0]) * (q[1] - q[0]) % P, (p[1] + p[0]) * (q[1] + q[0]) % P
    c, d = 2 * p[3] * q[3] * D % P, 2 * p[2] * q[2] % P
    e, f, g, h = b - a, d - c, d + c, b + a
    return e * f % P, g * h % P, f * g % P, e * h % P


def multiply(scalar, point):
    result = (0, 1, 1, 0)
    while scalar:
        if scalar & 1:
            result = add(result, point)
        point, scalar = add(point, point), scalar >> 1
    return result


def base():
    y = 4 * pow(5, P - 2, P) % P
    square = (y * y - 1) * pow(D * y * y + 1, P - 2, P) % P
    x = pow(square, (P + 3) // 8, P)
    if (x * x - square) % P:
        x = x * pow(2, (P - 1) // 4, P) % P
    x = P - x if x & 1 else x
    return x, y, 1, x * y % P


BASE = base()


def compress(point):
    inverse = pow(point[2], P - 2, P)
    x, y = point[0] * inverse % P, point[1] * inverse % P
    return (y | (x & 1) << 255).to_bytes(32, "little")


def expand(seed):
    digest = hashlib.sha512(seed).digest()
    scalar = int.from_bytes(digest[:32], "little") & (1 << 254) - 8 | 1 << 254
    return scalar, digest[32:]


def public(seed):
    return compress(multiply(expand(seed)[0], BASE))


def sign(seed, message):
    scalar, prefix = expand(seed)
    reduce = lambda *parts: int.from_bytes(hashlib.sha512(b"".join(parts)).digest(), "little") % ORDER
    nonce = reduce(prefix, message)
    point = compress(multiply(nonce, BASE))
    challenge = reduce(point, public(seed), message)
    return point + ((nonce + challenge * scalar) % ORDER).to_bytes(32, "little")


# CBOR in the Core Deterministic Encoding, RFC 8949 section 4.2.1.


def cbor_head(major, number):
    if number < 24:
        return bytes([major << 5 | number])
    for code, length in ((24, 1), (25, 2), (26, 4), (27, 8)):
        if number < 1 << 8 * length:
            return bytes([major << 5 | code]) + number.to_bytes(length, "big")
    raise ValueError(number)


def cbor_float(number):
    for code, form in ((0xF9, ">e"), (0xFA, ">f")):
        try:
            packed = struct.pack(form, number)
        except OverflowError:
            continue
        if struct.unpack(form, packed)[0] == number:
            return bytes([code]) + packed
    return b"\xfb" + struct.pack(">d", number)


def cbor(value):
    if value is None or isinstance(value, bool):
        return {None: b"\xf6", False: b"\xf4", True: b"\xf5"}[value]
    if isinstance(value, int):
        return cbor_head(0, value) if value >= 0 else cbor_head(1, -1 - value)
    if isinstance(value, float):
        return cbor_float(value)
    if isinstance(value, bytes):
        return cbor_head(2, len(value)) + value
    if isinstance(value, str):
        return cbor_head(3, len(value.encode())) + value.encode()
    if isinstance(value, list):
        return cbor_head(4, len(value)) + b"".join(map(cbor, value))
    members = sorted((cbor(key), cbor(member)) for key, member in value.items())
    return cbor_head(5, len(members)) + b"".join(key + member for key, member in members)


# The chain's own encoding: src/model/encoding.rs.


def u8(number):
    return number.to_bytes(1, "big")


def u32(number):
    return number.to_bytes(4, "big")


def u64(number):
    return number.to_bytes(8, "big")


def i32(number):
    return number.to_bytes(4, "big", signed=True)


def i64(number):
    return number.to_bytes(8, "big", signed=True)


def sized(value):
    value = value.encode() if isinstance(value, str) else value
    return u32(len(value)) + value


def listed(items):
    return u32(len(items)) + b"".join(items)


def optional_call(call):
    return u8(0) if call is None else u8(1) + sized(call[0]) + sized(call[1])


COUNTER = "acc://counter.acme"
SEED = bytes([1]) * 32
CODE = b"\0asm\1\0\0\0"

SCOPE = (
    listed([sized("acc://alice.acme/data/*") + u32(1000) + u32(2)])
    + listed([sized("acc://alice.acme/tokens") + sized("acc://*") + u64(10) + u32(1)])
    + listed([sized("acc://alice.acme/data") + u32(1)])
    + i64(1_700_000_000_000_000_000)
)
BINDING = sized("acc://alice.acme/book") + sized("acc://alice.acme/book/1") + bytes([7]) * 32 + SCOPE

ORIGINAL_ARGS = {"amount": 5, "to": ["x", 1.5, None, True], "rate": -0.1}
ORIGINAL_NONCE = bytes(range(1, 17))
ORIGINAL_TIME = 1_640_995_200_000_000_000

ACTIONS = {
    "call": u8(0) + sized(COUNTER) + sized("increment") + sized(b"\x05") + u64(9),
    "deploy": u8(1) + sized(COUNTER) + sized(CODE) + optional_call(("init", b"\x01\x02")),
    "upgrade": u8(2) + sized(COUNTER) + sized(CODE) + optional_call(None),
    "activate": u8(3) + sized(COUNTER) + u32(2),
    "bind": u8(4) + sized(COUNTER) + BINDING,
    "pause": u8(5) + sized(COUNTER) + u8(1),
    "transfer": u8(6) + bytes([9]) * 32 + u64(5),
    "original": u8(7)
    + sized(COUNTER)
    + sized("increment")
    + sized(cbor(ORIGINAL_ARGS))
    + sized(ORIGINAL_NONCE)
    + i64(ORIGINAL_TIME),
}


def original_id(args):
    fields = {
        "contract": COUNTER,
        "entry": "increment",
        "args": args,
        "nonce": ORIGINAL_NONCE,
        "timestamp": ORIGINAL_TIME,
    }
    return sha256(cbor(fields))


def transaction(name, nonce):
    unsigned = name == "original"
    sender = bytes(32) if unsigned else public(SEED)
    envelope = u8(1) + sized("vectors") + sender + u64(nonce) + u64(100_000) + u64(3) + u64(77)
    body = envelope + ACTIONS[name]
    if unsigned:
        return body + bytes(64), original_id(ORIGINAL_ARGS)
    name = sha256(b"BOWLINE_CHAIN_TRANSACTION_V1", body)
    return body + sign(SEED, name), name


def encoding_hash(signed):
    return sha256(b"BOWLINE_CHAIN_SIGNED_TRANSACTION_V1", signed)


def receipt(index, outcome, events=(), operations=()):
    body = lambda message: (
        u8(1)
        + bytes([index]) * 32
        + u32(index)
        + u64(1234)
        + u64(3702)
        + (u8(1) + sized(outcome) if isinstance(outcome, bytes) else u8(0) + i32(outcome[0]) + sized(message))
        + listed(list(events))
        + listed(list(operations))
    )
    message = "" if isinstance(outcome, bytes) else outcome[1]
    return body(message), sha256(b"BOWLINE_CHAIN_RECEIPT_V1", body(""))


RECEIPTS = {
    "returned": receipt(
        1,
        b"\x2a",
        [sized(COUNTER) + sized("incremented") + sized(b"\x05")],
        [
            u8(0) + sized(COUNTER) + sized("acc://alice.acme/data/log") + sized(b"entry"),
            u8(1) + sized(COUNTER) + sized("acc://alice.acme/tokens") + sized("acc://bob.acme/tokens") + u64(10),
            u8(2) + sized(COUNTER) + sized("acc://alice.acme/data") + sized("acc://bob.acme/book"),
        ],
    ),
    "failed": receipt(2, (-33008, "the gas is used up")),
}


def merkle(contents):
    nodes = [sha256(b"\0", content) for content in contents]
    while len(nodes) > 1:
        pairs = [nodes[at : at + 2] for at in range(0, len(nodes), 2)]
        nodes = [sha256(b"\1", *pair) if len(pair) == 2 else pair[0] for pair in pairs]
    return nodes[0] if nodes else bytes(32)


def header(transactions, receipts, state_root):
    body = (
        u8(1)
        + b"vectors".ljust(64, b"\0")
        + u64(42)
        + bytes([5]) * 32
        + merkle(transactions)
        + merkle(receipts)
        + state_root
        + u32(1)
        + i64(1_700_000_000_123_456_789)
        + u64(3)
        + public(SEED)
        + u32(len(transactions))
        + u64(2468)
    )
    name = sha256(b"BOWLINE_CHAIN_HEADER_V1", body)
    return body + sign(SEED, name), name


# The state's tree: src/state/tree.rs.


def bit(key_hash, depth):
    return key_hash[depth // 8] >> 7 - depth % 8 & 1


def tree(leaves, depth=0):
    if not leaves:
        return bytes(32)
    if len(leaves) == 1:
        return sha256(b"\0", *leaves[0])
    halves = [[leaf for leaf in leaves if bit(leaf[0], depth) == side] for side in (0, 1)]
    return sha256(b"\1", tree(halves[0], depth + 1), tree(halves[1], depth + 1))


def prove(entries, key):
    leaves = [(sha256(name), sha256(value)) for name, value in entries.items()]
    key_hash, path = sha256(key), []
    while len(leaves) > 1:
        depth = len(path)
        beside = [leaf for leaf in leaves if bit(leaf[0], depth) != bit(key_hash, depth)]
        leaves = [leaf for leaf in leaves if bit(leaf[0], depth) == bit(key_hash, depth)]
        path.append(tree(beside, depth + 1))
    proof = {
        "version": 1,
        "key": key.hex(),
        "value": entries[key].hex() if key in entries else None,
        "path": ["0x" + node.hex() for node in path],
    }
    if key not in entries and leaves:
        proof["other"] = {"key_hash": "0x" + leaves[0][0].hex(), "value_hash": "0x" + leaves[0][1].hex()}
    return proof


def state():
    entries = {b"a" + bytes([n]) * 32: u8(1) + u64(n) + u64(1000 * n) for n in range(40)}
    storage = b"s" + len(COUNTER).to_bytes(2, "big") + COUNTER.encode()
    entries[storage + b"count"] = u64(7)
    roots = {}
    for count in (0, 1, 2, 17, len(entries)):
        part = list(entries.items())[:count]
        roots[str(count)] = tree([(sha256(key), sha256(value)) for key, value in part]).hex()
    # Keys that are not there, until both kinds of end were met: another key's leaf, and nothing at all.
    absent = {}
    for number in range(1000):
        proof = prove(entries, storage + b"missing" + u32(number))
        absent.setdefault("other" in proof, proof)
    return {
        "entries": [[key.hex(), value.hex()] for key, value in entries.items()],
        "roots": roots,
        "proofs": [prove(entries, storage + b"count"), absent[True], absent[False]],
    }


def hexed(pair, names):
    return dict(zip(names, (part.hex() for part in pair)))


def vectors():
    transactions = {name: transaction(name, nonce) for nonce, name in enumerate(ACTIONS)}
    hashes = [encoding_hash(signed) for signed, _ in transactions.values()]
    receipts = [name for _, name in RECEIPTS.values()]
    original_args = [{"amount": 5}, {"amount": 5.0}, {"amount": "5"}, None]
    states = state()
    return {
        "seed": SEED.hex(),
        "originals": [{"args": args, "id": original_id(args).hex()} for args in original_args],
        "transactions": {name: hexed(pair, ("bytes", "id")) for name, pair in transactions.items()},
        "receipts": {name: hexed(pair, ("bytes", "hash")) for name, pair in RECEIPTS.items()},
        "transactions_roots": [merkle(hashes[:count]).hex() for count in range(len(hashes) + 1)],
        "header": hexed(header(hashes, receipts, bytes.fromhex(states["roots"]["41"])), ("bytes", "hash")),
        "state": states,
    }


def main():
    text = json.dumps(vectors(), indent=1) + "\n"
    if sys.argv[1:] == ["--check"]:
        if not FILE.exists() or FILE.read_text() != text:
            sys.exit(f"{FILE.name} is not what this program writes; run it without --check")
        return
    FILE.write_text(text)


if __name__ == "__main__":
    main()
