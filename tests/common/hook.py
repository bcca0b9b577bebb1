"""hook.py ADDRESS PORT FILE: appends each request to the file as a line of JSON, and rejects those for /closed."""
import json
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


class Hook(BaseHTTPRequestHandler):
    def do_POST(self):
        body = self.rfile.read(int(self.headers.get("content-length", 0))).decode()
        request = {"path": self.path, "method": self.command, "token": self.headers["authorization"], "body": body}
        with open(sys.argv[3], "a") as log:
            log.write(json.dumps(request) + "\n")
        self.send_response(403 if self.path == "/closed" else 200)
        self.end_headers()

    do_GET = do_POST


ThreadingHTTPServer((sys.argv[1], int(sys.argv[2])), Hook).serve_forever()
