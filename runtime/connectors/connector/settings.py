"""What `muster connect` has put into the function's environment and secrets."""

from __future__ import annotations

import json
import os
import socket
import ssl
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any


@dataclass(frozen=True)
class Host:
    #: As the URL has it.
    name: str
    #: The two differ from the URL's for a service.
    host: str
    port: int

    @staticmethod
    def resolve(given: dict[str, Any]) -> Host:
        host, port = given["host"], given["port"]
        if given["service"]:
            host, _, port = os.environ["MUSTER_SERVICE_" + given["service"].upper().replace("-", "_")].rpartition(":")
        return Host(given["host"].strip("[]"), host.strip("[]"), int(port))

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


@dataclass(frozen=True)
class Settings:
    kind: str
    #: The URL without credentials and options. It is the `source` of the events.
    source: str
    #: The first is the one to connect to.
    hosts: list[Host]
    #: The topic, subject, stream or queue.
    path: str
    #: The name under which the broker remembers the position.
    group: str
    options: dict[str, str]
    user: str | None
    password: str | None = field(repr=False)
    tls: bool
    ca_file: str | None
    #: A client certificate and its key.
    cert_file: str | None
    #: The alias of the target.
    alias: str | None
    #: What the connector's versions read, as the node reports it.
    earlier_urls: list[str] = field(default_factory=list)

    @staticmethod
    def from_environment() -> Settings:
        given = json.loads(os.environ["CONNECTOR"])

        def secret(key: str) -> str | None:
            return os.path.join(os.environ["MUSTER_SECRETS_DIR"], given[key]) if given[key] else None

        password_file = secret("password_secret")
        return Settings(
            kind=given["kind"],
            source=given["source"],
            hosts=[Host.resolve(host) for host in (given, *given.get("other_hosts", ()))],
            path=given["path"],
            group=given["options"].get("group", "muster-" + os.environ["MUSTER_FUNCTION"]),
            options=given["options"],
            user=given["user"],
            # `echo` ends a secret with a line break.
            password=Path(password_file).read_text("utf-8").rstrip("\r\n") if password_file else None,
            tls=given["tls"],
            ca_file=secret("ca_secret"),
            cert_file=secret("cert_secret"),
            alias=given.get("alias"),
        )

    @property
    def host(self) -> str:
        return self.hosts[0].host

    @property
    def port(self) -> int:
        return self.hosts[0].port

    @property
    def tls_name(self) -> str:
        return self.options.get("tls_name", self.hosts[0].name)

    @property
    def starts_at_newest(self) -> bool:
        return self.options.get("start") == "newest"

    def for_each_host(self) -> list[Settings]:
        """Kafka's library chooses among the hosts itself."""
        return [self] if self.kind == "kafka" else [replace(self, hosts=[host]) for host in self.hosts]

    def tls_context(self) -> ssl.SSLContext | None:
        if not self.tls:
            return None
        context = ssl.create_default_context(cafile=self.ca_file)
        if self.cert_file:
            context.load_cert_chain(self.cert_file)
        return context

    def verified_host(self) -> str:
        """The host for a library that checks the certificate against the name to which it connects.

        A process cannot resolve `NAME.internal`, and `tls_name` may resolve to another address. So from now on that name
        resolves to the broker.
        """
        name, resolve = self.tls_name, _GETADDRINFO
        if not self.tls or name == self.host:
            socket.getaddrinfo = resolve
            return self.host

        def aliased(host: Any, *rest: Any, **options: Any) -> Any:
            return resolve(self.host if host == name else host, *rest, **options)

        socket.getaddrinfo = aliased
        return name


_GETADDRINFO = socket.getaddrinfo
