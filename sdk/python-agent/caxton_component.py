"""The component's entry point: implements the WIT world `agent` with the object `agent` of app.py."""

# `traceback` imports `ast`, `tokenize` and `unicodedata` lazily, but only imports made during the build are available.
import ast  # noqa: F401
import json
import random
import sys
import tokenize  # noqa: F401
import traceback
import unicodedata  # noqa: F401
from collections.abc import Callable, Coroutine
from typing import TypeVar

import caxton
from app import agent
from componentize_py_types import Err  # type: ignore[import-not-found]
from wit_world.imports import host  # type: ignore[import-not-found]

T = TypeVar("T")


def _guarded(handler: Callable[[], T]) -> T:
    try:
        result = handler()
        if isinstance(result, Coroutine):
            raise TypeError("handlers cannot be async; results arrive as messages")
        return result
    except caxton.NotUnderstood as error:
        raise Err(host.Failure_NotUnderstood(str(error))) from None
    except MemoryError:
        # Traps, so that the node replaces the instance.
        raise
    except Exception:
        raise Err(host.Failure_Failed(traceback.format_exc())) from None
    finally:
        sys.stdout.flush()
        sys.stderr.flush()


class WitWorld:
    def agent_init(self) -> None:
        # Every instance starts from the same snapshot, including the generator's state.
        random.seed()
        _guarded(agent.start)

    def handle_message(self, message: str) -> None:
        _guarded(lambda: agent.handle(caxton.Message(message)))

    def handle_timer(self, timer_id: int) -> None:
        _guarded(lambda: agent.timer(timer_id))

    def agent_shutdown(self) -> None:
        _guarded(agent.stop)

    def export_state(self) -> bytes:
        # Strict JSON: a Decimal would come back as a string.
        return _guarded(lambda: json.dumps(agent.state).encode())

    def import_state(self, state: bytes) -> None:
        restored = _guarded(lambda: json.loads(state))
        # The previous version may not have used a state.
        if restored is not None:
            agent.state = restored
