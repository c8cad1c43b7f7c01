"""A small agent in WebAssembly's binary format, so that the test needs no compiler."""

import json

I32, I64 = b"\x7f", b"\x7e"
I32_CONST, I64_CONST, CALL, DROP, END = b"\x41", b"\x42", b"\x10", b"\x1a", b"\x0b"
LOAD_BYTE, NOT_EQUAL, RETURN_IF = b"\x2d\x00\x00", b"\x47", b"\x0d\x00"
#: Where the performative starts in a message of a story.
PERFORMATIVE_AT = len('{"api_version":1,"message_id":"","conversation_id":"c..","performative":"') + 36 + 32 + 64


def number(value):
    """LEB128 that is valid both as signed and as unsigned."""
    return bytes([value]) if value < 0x40 else bytes([value & 0x7F | 0x80]) + number(value >> 7)


def sized(content):
    return number(len(content)) + content


def vector(*items):
    return number(len(items)) + b"".join(items)


def section(kind, content):
    return bytes([kind]) + sized(content)


def delayed_caller(tool, delay_ms, *, only_requests=False):
    """Sets a timer for each message, by default including tools' results, and calls the tool when it fires."""
    request = json.dumps({"tool": tool, "arguments": {}}).encode()

    def constants(*values):
        return b"".join(I32_CONST + number(value) for value in values)

    guard = constants(0, 2048 + PERFORMATIVE_AT) + LOAD_BYTE + constants(ord("r")) + NOT_EQUAL + RETURN_IF + DROP
    set_timer = I64_CONST + number(delay_ms) + CALL + number(0) + DROP
    # Function n has type n. The first two are the imports.
    types = [([I64], I64), ([I32] * 4, I32), ([I32], I32), ([I32] * 2, I32), ([I64], I32)]
    imports = [sized(b"caxton") + sized(name) + bytes([0, n]) for n, name in enumerate([b"timer_set", b"tool_call"])]
    bodies = {
        b"caxton_alloc": constants(2048),
        b"handle_message": (guard if only_requests else b"") + set_timer + constants(0),
        b"handle_timer": constants(0, len(request), 1024, 36) + CALL + number(1) + DROP + constants(0),
    }
    exports = [sized(name) + bytes([0, n]) for n, name in enumerate(bodies, 2)]
    sections = {
        1: [b"\x60" + vector(*parameters) + vector(result) for parameters, result in types],
        2: imports,
        3: map(number, [2, 3, 4]),
        5: [b"\x00\x01"],
        7: [*exports, sized(b"memory") + b"\x02\x00"],
        10: [sized(vector() + body + END) for body in bodies.values()],
        11: [b"\x00" + constants(0) + END + sized(request)],
    }
    return b"\0asm\1\0\0\0" + b"".join(section(kind, vector(*items)) for kind, items in sections.items())
