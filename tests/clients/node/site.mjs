// A site with Socket.IO at /socket.io, a service for forward authentication at /verify, and an echo at all other paths.
import { createServer } from "node:http";
import { hostname } from "node:os";
import { Server } from "socket.io";

function verify(request, response) {
  const header = (name) => request.headers[`x-forwarded-${name}`];
  if (request.headers.cookie === "session=ann") {
    response.writeHead(200, { "remote-user": "ann", "x-internal": "not for the site" }).end();
  } else if (request.headers.cookie) {
    response.writeHead(403, { "content-type": "text/plain" }).end(`no ${header("method")} for you`);
  } else {
    const original = `${header("proto")}://${header("host")}${header("uri")}`;
    const location = `http://login.example/?rd=${encodeURIComponent(original)}`;
    response.writeHead(302, { location, "set-cookie": "state=1" }).end();
  }
}

async function echo(request, response) {
  let bytes = 0;
  for await (const chunk of request) bytes += chunk.length;
  const { method, url, headers } = request;
  const padding = url.includes("long") ? "text ".repeat(1000) : "";
  response.writeHead(200, { "content-type": "application/json", "x-powered-by": "site" });
  response.end(JSON.stringify({ method, url, headers, bytes, padding, version: process.env.VERSION }));
}

const server = createServer((request, response) =>
  request.url.startsWith("/verify") ? verify(request, response) : echo(request, response).catch(() => response.destroy()),
);
new Server(server).on("connection", (socket) => socket.on("who", (reply) => reply(hostname())));
server.listen(process.env.PORT ?? 8080);
process.on("SIGTERM", () => process.exit());
