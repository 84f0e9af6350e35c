"""Lists an address under shop/services/ while this process runs. Usage: register.py ADDRESS"""

import json
import signal
import sys
import time
from contextlib import suppress

from store import Store, StoreError


def main(address: str) -> None:
    kv = Store()
    lease = None
    try:
        while True:
            try:
                if lease is None or lease.refresh() <= 0:
                    granted = kv.lease(ttl=10)
                    kv.put(f"shop/services/{granted.id:x}", json.dumps({"address": address}), granted)
                    lease = granted  # Only now, so that a failed put is tried again.
                    print(f"registered {address}", flush=True)
            except StoreError as error:
                print(f"retrying: {error}", file=sys.stderr)
            time.sleep(1)
    finally:
        if lease is not None:
            with suppress(StoreError):
                lease.revoke()


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with suppress(KeyboardInterrupt):
        main(sys.argv[1] if len(sys.argv) == 2 else sys.exit(__doc__))
