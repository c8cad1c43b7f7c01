"""JSON as it is signed: RFC 8785 on the way out, RFC 7493 on the way in.

A text with two members of one name, or with a number that a double doesn't keep, is refused: two readers would take
two values from it, and one signature would hold for both. `parse_stored` reads payloads that predate this rule.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping, Sequence
from decimal import Decimal
from typing import Any, Union

#: A value that JSON can express.
Json = Union[None, bool, int, float, str, Sequence["Json"], Mapping[str, "Json"]]

#: Arrays and objects inside one another at most, as the sequencer has it.
DEPTH_MAX = 127


def canonical(value: Json) -> bytes:
    """The RFC 8785 form of a value: equal values have equal bytes.

    Raises `ValueError` for what has no such form: NaN, infinity, an integer that a double doesn't keep, half of a
    surrogate pair, a value that is nested too deeply.
    """
    return _written(value, 0).encode("utf-8")


def parse(text: str | bytes) -> Any:
    """Reads JSON strictly. Raises `ValueError` for what canonical JSON can't express."""
    if isinstance(text, bytes):
        text = text.decode("utf-8")
    try:
        return json.loads(
            text,
            object_pairs_hook=_members,
            parse_float=_float,
            parse_int=lambda literal: _exact(literal, int(literal)),
            parse_constant=_refuse_constant,
        )
    except RecursionError:
        raise ValueError("the JSON is nested too deeply") from None


def parse_stored(text: str | bytes, warn: Callable[[str], None] = lambda _: None) -> Any:
    """Like `parse`, for JSON that contains stored events.

    Inside a `payload` member it also accepts what the first release did, and calls `warn` each time: the last of two
    equal keys counts, and any fraction is rounded to a double.
    """
    try:
        return parse(text)
    except ValueError:
        pass

    def convert(value: Any, in_payload: bool) -> Any:
        strict: Callable[[Any], Any]
        lenient: Callable[[Any], Any]
        if isinstance(value, list):
            return [convert(item, in_payload) for item in value]
        if isinstance(value, tuple):
            value = [(name, convert(member, in_payload or name == "payload")) for name, member in value]
            strict, lenient = _members, dict
        elif isinstance(value, bytes):
            value, strict, lenient = value.decode(), _float, lambda literal: float(_number(float(literal)))
        else:
            return value
        try:
            return strict(value)
        except ValueError as error:
            if not in_payload:
                raise
            warn(str(error))
            return lenient(value)

    try:
        # Objects stay tuples of pairs, and fractions bytes, until their position is known.
        tree = json.loads(
            text.decode("utf-8") if isinstance(text, bytes) else text,
            object_pairs_hook=tuple,
            parse_float=str.encode,
            parse_int=lambda literal: _exact(literal, int(literal)),
            parse_constant=_refuse_constant,
        )
        return convert(tree, False)
    except RecursionError:
        raise ValueError("the JSON is nested too deeply") from None


def _float(literal: str) -> int | float:
    """Accepts a double in its shortest form or printed with more digits, as `%.17g` does."""
    value = float(literal)
    digits = len(literal.lower().partition("e")[0].replace(".", "").strip("-0"))
    if 0 < digits <= 767 and Decimal(f"{value:.{digits - 1}e}") == Decimal(literal):
        return value
    return _exact(literal, value)


def _members(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    members = dict(pairs)
    if len(members) != len(pairs):
        raise ValueError("an object has two members of one name")
    return members


def _exact(literal: str, value: int | float) -> int | float:
    if len(literal) > 400 or Decimal(literal) != Decimal(_number(value)):
        raise ValueError(f"the number {literal[:64]} has more digits than a double keeps")
    return value


def _refuse_constant(name: str) -> Any:
    raise ValueError(f"{name} is not JSON")


def _written(value: Json, depth: int) -> str:
    if value is None:
        return "null"
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, (int, float)):
        return _number(value)
    if isinstance(value, str):
        return _string(value)
    if depth == DEPTH_MAX:
        raise ValueError("the value is nested too deeply")
    if isinstance(value, Mapping):
        if not all(isinstance(name, str) for name in value):
            raise ValueError("an object's names are strings")
        # The order is that of UTF-16 code units.
        names = sorted(value, key=lambda name: name.encode("utf-16-be"))
        return "{" + ",".join(f"{_string(name)}:{_written(value[name], depth + 1)}" for name in names) + "}"
    if isinstance(value, Sequence) and not isinstance(value, (bytes, bytearray)):
        return "[" + ",".join(_written(item, depth + 1) for item in value) + "]"
    raise ValueError(f"{type(value).__name__} is not a JSON value")


def _string(value: str) -> str:
    return json.dumps(value, ensure_ascii=False)


def _number(value: int | float) -> str:
    """The number as ECMAScript writes a double."""
    try:
        double = float(value)
    except OverflowError:
        double = float("inf")
    if double - double != 0:
        raise ValueError(f"{str(value)[:64]} is not a number that JSON can express")
    if isinstance(value, int) and abs(value) <= 1 << 53:
        return str(value)
    written = _double(double)
    if isinstance(value, int) and Decimal(written) != value:
        raise ValueError(f"the integer {str(value)[:64]} has more digits than a double keeps; write it as a string")
    return written


def _double(value: float) -> str:
    if value == 0:
        return "0"
    negative, digits, exponent = Decimal(repr(value)).normalize().as_tuple()
    assert isinstance(exponent, int)
    shortest, sign = "".join(map(str, digits)), "-" if negative else ""
    # Digits before the decimal point.
    point = len(shortest) + exponent
    if len(shortest) <= point <= 21:
        return sign + shortest.ljust(point, "0")
    if 0 < point <= 21:
        return f"{sign}{shortest[:point]}.{shortest[point:]}"
    if -6 < point <= 0:
        return f"{sign}0.{'0' * -point}{shortest}"
    mantissa = shortest[0] + ("." + shortest[1:] if shortest[1:] else "")
    return f"{sign}{mantissa}e{point - 1:+d}"
