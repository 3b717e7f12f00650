"""Waits for conditions, with a deadline."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import TypeVar

DEADLINE_S = 60.0
"""After this time a condition counts as failed. It is generous because CI machines can be busy."""

_POLL_S = 0.02

T = TypeVar("T")


def wait_until(
    what: str, condition: Callable[[], T | None], timeout_s: float = DEADLINE_S, poll_s: float = _POLL_S
) -> T:
    """Polls `condition` until it returns something other than None or False, and returns that.

    Fails the test after `timeout_s`; the message says `what` did not happen.
    """
    deadline = time.monotonic() + timeout_s
    while True:
        result = condition()
        if result is not None and result is not False:
            return result
        if time.monotonic() >= deadline:
            raise AssertionError(f"not within {timeout_s:g} s: {what}")
        time.sleep(poll_s)
