"""Stands in front of Pebble, and adds what it lacks: rate limits, CAA errors and renewal information.

Files in the working directory control it. `ari` enables renewal information, and responses for the path in `hold` wait
until that file is removed. Each order is appended to `orders` with the status of its response.
"""
import base64, http.client, http.server, json, ssl, time
from pathlib import Path

ERRORS = {"limited.": (429, "rateLimited"), "caa.": (403, "caa")}
ari, hold = Path("ari"), Path("hold")


class Handler(http.server.BaseHTTPRequestHandler):
    # The first certificate for early.example, in DER. No other is due for renewal.
    early = b""

    def respond(self, body, order):
        errors = ERRORS | ({"replaces": (409, "alreadyReplaced")} if ari.exists() else {})
        for word, (status, kind) in errors.items():
            if word in order:
                return status, {"Retry-After": 86400}, json.dumps({"type": f"urn:ietf:params:acme:error:{kind}"})
        if self.path.startswith("/ari/"):
            serial = base64.urlsafe_b64decode(self.path.split(".")[-1] + "==")
            year = 2000 if serial in Handler.early else 3000
            window = {"start": f"{year}-01-01T00:00:00Z", "end": f"{year}-01-02T00:00:00Z"}
            return 200, {"Retry-After": 3600}, json.dumps({"suggestedWindow": window})
        pebble = http.client.HTTPSConnection("10.8.0.1", 14001, context=ssl.create_default_context(cafile="ca.pem"))
        pebble.request(self.command, self.path, body, self.headers)
        response = pebble.getresponse()
        text = response.read().decode()
        if text.startswith("-----") and b"early.example" in (der := base64.b64decode(text.split("-----")[2])):
            Handler.early = Handler.early or der
        if self.path == "/dir" and ari.exists():
            text = json.dumps(json.loads(text) | {"renewalInfo": f"https://{self.headers['Host']}/ari"})
        kept = ("Location", "Replay-Nonce", "Retry-After")
        return response.status, {name: value for name, value in response.getheaders() if name in kept}, text

    def do_POST(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        order = base64.urlsafe_b64decode(json.loads(body)["payload"] + "==").decode() if self.path == "/order-plz" else ""
        status, headers, text = self.respond(body, order)
        if order:
            with open("orders", "a") as orders:
                print(status, order, file=orders)
        if status == 200 and hold.exists() and hold.read_text().strip() in self.path:
            Path("held").touch()
            while hold.exists():
                time.sleep(0.1)
        self.send_response(status)
        for name, value in (headers | {"Content-Length": len(text.encode())}).items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(text.encode())

    do_GET = do_HEAD = do_POST


tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
tls.load_cert_chain("ca.pem", "ca.key")
server = http.server.ThreadingHTTPServer(("10.8.0.1", 14000), Handler)
server.socket = tls.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
server.serve_forever()
