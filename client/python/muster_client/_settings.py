"""What a client knows about its cluster, from its arguments and the environment."""

import base64
import os
import ssl
import urllib.request
from collections.abc import Sequence

import httpx

from ._http import checked_headers


class Trust:
    """The certificate authorities. They are loaded when they are needed, because that takes longer than many requests."""

    def __init__(self, given: ssl.SSLContext | None) -> None:
        self._given = given
        self._file = os.environ.get("MUSTER_CA_FILE")
        self._loaded: ssl.SSLContext | None = None
        if self._file:
            # A wrong path is the caller's mistake, and not a node's failure.
            self.context()

    def context(self) -> ssl.SSLContext:
        self._loaded = self._loaded or self._given
        if not self._loaded:
            self._loaded = ssl.create_default_context(cafile=self._file) if self._file else httpx.create_ssl_context()
        return self._loaded

    def __getstate__(self) -> dict[str, object]:
        return vars(self) | {"_loaded": None}


class Address:
    """How to reach one node."""

    def __init__(self, url: str, trust: Trust, headers: dict[str, str]) -> None:
        parsed = httpx.URL(url)
        authority = parsed.netloc.decode()
        self.origin = f"{parsed.scheme}://{authority}"
        self.prefix = parsed.raw_path.decode().rstrip("/")
        self.host = parsed.raw_host.decode()
        self.is_tls = parsed.scheme == "https"
        self.port = parsed.port or (443 if self.is_tls else 80)
        self.trust = trust
        proxies = urllib.request.getproxies()
        self.is_proxied = bool(proxies.get(parsed.scheme) or proxies.get("all")) and not urllib.request.proxy_bypass(authority)
        self.headers = {"host": authority, "user-agent": "muster-client", "accept": "*/*", "accept-encoding": "gzip", **headers}
        if parsed.userinfo:
            self.headers["authorization"] = "Basic " + base64.b64encode(f"{parsed.username}:{parsed.password}".encode()).decode()


def addresses(url: str | Sequence[str] | None, key: str | None, acting_as: str | None, verify: ssl.SSLContext | None) -> list[Address]:
    url = os.environ.get("MUSTER_URL", "") if url is None else url
    urls = [one.strip() for one in (url.split(",") if isinstance(url, str) else url) if one.strip()]
    if not urls or not all(one.startswith(("http://", "https://")) for one in urls):
        raise ValueError("give the URLs of nodes, beginning with http:// or https://, in `url` or MUSTER_URL")
    key = (os.environ.get("MUSTER_KEY", "") if key is None else key).strip()
    acting_as = os.environ.get("MUSTER_AS", "") if acting_as is None else acting_as
    # The header `Authorization` stays free for the function.
    headers = checked_headers({name: value for name, value in [("x-muster-key", key), ("muster-as", acting_as)] if value})
    trust = Trust(verify)
    return [Address(one, trust, headers) for one in urls]
