"""Prints the keys under a prefix whenever they change. Usage: watch.py PREFIX"""

import json
import sys
import time
from base64 import b64decode, b64encode
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

import requests

from store import Store, StoreError


def decode(field: str) -> str:
    return b64decode(field).decode(errors="surrogateescape")


def follow(kv: Store, prefix: str) -> Iterator[dict[str, str]]:
    """Yields all values, at first and after each change, until the watch ends."""
    start = prefix.encode()
    end = start[:-1] + bytes([start[-1] + 1])
    keys = {"key": b64encode(start).decode(), "range_end": b64encode(end).decode()}
    loaded = kv.post(kv.get_url("/kv/range"), json=keys)
    values = {decode(it["key"]).removeprefix(prefix): decode(it.get("value", "")) for it in loaded.get("kvs", [])}
    yield dict(values)

    watch: dict[str, Any] = {"create_request": {**keys, "start_revision": int(loaded["header"]["revision"]) + 1}}
    # A frozen node looks like a quiet prefix, so 10 s of silence end the watch too.
    with (
        suppress(requests.RequestException),
        kv.session.post(kv.get_url("/watch"), json=watch, stream=True, timeout=10) as stream,
    ):
        for line in filter(None, stream.iter_lines(chunk_size=65536)):
            result = json.loads(line).get("result")
            if result is None or result.get("canceled"):
                raise StoreError(f"the watch has ended: {line.decode()}")
            for event in result.get("events", []):
                key = decode(event["kv"]["key"]).removeprefix(prefix)
                if event.get("type") == "DELETE":
                    values.pop(key, None)
                else:
                    values[key] = decode(event["kv"].get("value", ""))
            yield dict(values)  # After the whole response, so that no transaction is seen in part.


def main(prefix: str) -> None:
    kv = Store()
    current = None
    while True:
        try:
            for values in follow(kv, prefix):
                if values != current:
                    current = values
                    print(dict(sorted(current.items())), flush=True)
        except StoreError as error:
            print(f"retrying: {error}", file=sys.stderr)
        time.sleep(1)


if __name__ == "__main__":
    with suppress(KeyboardInterrupt):
        main(sys.argv[1] if len(sys.argv) == 2 and sys.argv[1] else sys.exit(__doc__))
