"""Clients of a site on this machine's proxy: tenant_clients.py ROLE HOST. Each runs until it is killed."""

import base64
import itertools
import resource
import socket
import ssl
import sys
import time
from concurrent.futures import ThreadPoolExecutor

TLS = ssl._create_unverified_context()
# More than a site's share where a process may have 20,000 descriptors.
CONNECTIONS = 6000


def connect(host: str) -> ssl.SSLSocket:
    return TLS.wrap_socket(socket.create_connection(("127.0.0.1", 443), 30), server_hostname=host)


def send(host: str, path: str, headers: str = "") -> ssl.SSLSocket:
    connection = connect(host)
    connection.sendall(f"GET {path} HTTP/1.1\r\nHost: {host}\r\n{headers}\r\n".encode())
    return connection


def status(host: str, path: str, headers: str = "") -> str:
    with send(host, path, headers) as connection:
        return connection.recv(12).decode()[9:]


def visit(host: str) -> None:
    """Prints the outcome of each request."""
    while True:
        try:
            print(status(host, "/"), flush=True)
        except OSError as error:
            print(error, flush=True)
        time.sleep(0.1)


def wait(host: str) -> None:
    """Sends requests and reads no response."""
    _open = [send(host, "/") for _ in range(CONNECTIONS)]
    print("ready", flush=True)
    while True:
        send(host, "/").close()
        time.sleep(0.2)


def stall(_: str) -> None:
    """Connects and sends nothing."""
    _open = [socket.create_connection(("127.0.0.1", 443)) for _ in range(CONNECTIONS)]
    print("ready", flush=True)
    time.sleep(3600)


def repeat(host: str, path: str) -> None:
    def request_forever(client: int) -> None:
        for attempt in itertools.count():
            password = base64.b64encode(f"ann:{client}-{attempt}".encode()).decode()
            status(host, path, f"Authorization: Basic {password}\r\n")

    print("ready", flush=True)
    list(ThreadPoolExecutor(16).map(request_forever, range(16)))


_, hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
resource.setrlimit(resource.RLIMIT_NOFILE, (hard_limit, hard_limit))
role, site = sys.argv[1:]
if role.startswith("/"):
    repeat(site, role)
else:
    {"visit": visit, "wait": wait, "stall": stall}[role](site)
