"""stalled.py ADDRESS HOST PATH COUNT: starts downloads over HTTPS, prints `stalled`, and reads no more until it is killed."""

import signal
import socket
import ssl
import sys

TLS = ssl._create_unverified_context()


def start_download(address: str, host: str, path: str) -> ssl.SSLSocket:
    connection = TLS.wrap_socket(socket.create_connection((address, 443), 60), server_hostname=host)
    connection.sendall(f"GET {path} HTTP/1.1\r\nHost: {host}\r\n\r\n".encode())
    status = connection.recv(12)
    assert status == b"HTTP/1.1 200", status
    return connection


address, host, path, count = sys.argv[1:]
downloads = [start_download(address, host, path) for _ in range(int(count))]
print("stalled", flush=True)
signal.pause()
