"""Elects one leader among several processes. Usage: election.py NAME"""

import signal
import sys
import time
from base64 import b64encode
from contextlib import suppress

from etcd3gw.lease import Lease

from store import Store, StoreError

ELECTION = "shop/election/"


def encode(text: str) -> str:
    return b64encode(text.encode()).decode()


def work(kv: Store, name: str, key: str, fence: int) -> bool:
    """Does one step of the leader's work. Returns False, and writes nothing, if `key` is gone."""
    still_leader = {"key": encode(key), "target": "CREATE", "result": "EQUAL", "create_revision": fence}
    put = {"request_put": {"key": encode("shop/report"), "value": encode(name)}}
    return kv.transaction({"compare": [still_leader], "success": [put]}).get("succeeded", False)


def campaign(kv: Store, name: str, lease: Lease) -> None:
    """Queues up, and works once this candidate is first. Returns when it has lost its key."""
    key = f"{ELECTION}{lease.id:x}"
    kv.create(key, name, lease)
    print(f"{name} is a candidate", flush=True)
    fence = 0
    while True:
        try:
            if lease.refresh() <= 0:
                break
            if not fence:
                queue = {entry["key"]: int(entry["create_revision"]) for _, entry in kv.get_prefix(ELECTION)}
                if key.encode() not in queue:
                    break
                if queue[key.encode()] == min(queue.values()):
                    fence = queue[key.encode()]
                    print(f"{name} leads with fencing token {fence}", flush=True)
            if fence and not work(kv, name, key, fence):
                break
        except StoreError as error:  # The lease may have survived, so keep it.
            print(f"retrying: {error}", file=sys.stderr)
        time.sleep(1)
    if fence:
        print(f"{name} no longer leads", flush=True)


def main(name: str) -> None:
    kv = Store()
    while True:
        try:
            lease = kv.lease(ttl=10)
            try:
                campaign(kv, name, lease)
            finally:
                with suppress(StoreError):
                    lease.revoke()  # The next candidate need not wait for the lease to expire.
        except StoreError as error:
            print(f"retrying: {error}", file=sys.stderr)
            time.sleep(1)


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with suppress(KeyboardInterrupt):
        main(sys.argv[1] if len(sys.argv) == 2 else sys.exit(__doc__))
