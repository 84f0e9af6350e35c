"""Connects to the cluster. Adds logins and failover, which etcd3gw lacks."""

import itertools
import os
from pathlib import Path
from typing import Any

import requests
from etcd3gw.client import Etcd3Client
from etcd3gw.exceptions import Etcd3Exception


class StoreError(Exception):
    """A request has failed. If it was a write, it may still take effect."""


class Store(Etcd3Client):
    """A client for one thread, configured by the same variables as kvctl."""

    def __init__(self) -> None:
        super().__init__(ca_cert=os.environ["KVCTL_TLS_CA"], timeout=2)
        # Otherwise, REQUESTS_CA_BUNDLE would override the cluster's CA.
        self.session.trust_env = False
        # Makes a node that is cut off from the others fail, instead of waiting.
        self.session.headers["Grpc-Metadata-hasleader"] = "true"
        self.endpoints = itertools.cycle(os.environ["KVCTL_ENDPOINTS"].split(","))
        self.endpoint = next(self.endpoints)

    def get_url(self, path: str) -> str:
        return f"https://{self.endpoint.removeprefix('https://')}/v3{path}"

    def log_in(self) -> None:
        password = Path(os.environ["KVCTL_PASSWORD_FILE"]).read_text().rstrip("\r\n")
        login = {"name": os.environ["KVCTL_USER"], "password": password}
        response = super().post(self.get_url("/auth/authenticate"), json=login)
        self.session.headers["Authorization"] = response["token"]

    def post(self, url: str, *args: Any, **kwargs: Any) -> Any:
        """Sends a request once. After a failure, the next one uses another node and a new token."""
        try:
            if "Authorization" not in self.session.headers:
                self.log_in()
            response = super().post(url, *args, **kwargs)
            if "error" in response:  # Before release 0.7.0, a failed renewal can have the status 200.
                raise Etcd3Exception(str(response["error"]))
        except (Etcd3Exception, requests.RequestException) as error:
            self.endpoint = next(self.endpoints)
            self.session.headers.pop("Authorization", None)
            raise StoreError(f"{url}: {getattr(error, 'detail_text', error)}") from error
        return response
