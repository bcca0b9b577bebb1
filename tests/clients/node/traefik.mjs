// traefik.mjs TRAEFIK ADDRESS CONFIG: sends the same requests to Traefik and to the node at ADDRESS, and fails if the
// responses differ. CONFIG is the output of `compose config --format json`. Traefik reads the labels of its service `web`
// from a mock of Docker's API, and forwards to a local copy of site.mjs. It also gets a copy of `traefik.yml`, `dynamic` and
// `users` from the working directory, with addresses on loopback.
import assert from "node:assert";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdirSync, readFileSync, readdirSync, writeFileSync } from "node:fs";
import { createServer, request } from "node:http";
import { dirname, resolve } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { gunzipSync } from "node:zlib";

const [program, node, config] = process.argv.slice(2);

const ann = { cookie: "session=ann" };
const password = { authorization: `Basic ${btoa("ann:test")}` };
const forged = { "x-secret": "forged", "x-internal": "forged" };
const preflight = { origin: "http://app.example", "access-control-request-method": "PUT" };
/** The method, the URL without its scheme, the headers, and the length of the body. */
const REQUESTS = [
  ["GET", "www.same.example/a%20b?c=d"],
  ["POST", "www.same.example/form", {}, 10],
  ["GET", "same.example/.well-known/caldav"],
  ["PUT", "same.example/.well-known/carddav"],
  ["GET", "same.example/page?q", { "x-secret": "forged", "x-tier": "free" }],
  ["GET", "same.example/long", { "accept-encoding": "gzip" }],
  ["GET", "same.example/long"],
  ["GET", "same.example/short", { "accept-encoding": "gzip" }],
  ["POST", "same.example/upload", {}, 2000],
  ["POST", "same.example/upload", {}, 2001],
  ["GET", "same.example/private/page?q=1"],
  ["DELETE", "same.example/private", { cookie: "session=bob" }],
  ["GET", "same.example/private/page", { ...ann, "remote-user": "root" }],
  ["POST", "same.example/private", ann, 10],
  ["GET", "same.example/private", { "remote-user": "root", "x-forwarded-uri": "/public" }],
  ["GET", "same.example/Private"],
  ["GET", "same.example/api/old/1", { origin: "http://app.example" }],
  ["GET", "same.example/api/new", { origin: "http://other.example" }],
  ["OPTIONS", "same.example/api/new", preflight],
  ...Array(4).fill(["GET", "same.example/limited"]),
  ["GET", "unknown.example/"],
  ["GET", "same.example/", forged],
  ["GET", "same.example/?q", forged],
  ["GET", "same.example/index", forged],
  ["GET", "same.example/private/health"],
  ["GET", "same.example/private/healthy"],
  ["GET", "same.example/private/health/"],
  ["GET", "files.example/health?q"],
  ["GET", "files.example/health/"],
  ["GET", "files.example/Health"],
  ["GET", "files.example/staff", { authorization: `Basic ${btoa("ann:wrong")}` }],
  ["GET", "files.example/staff?q", { ...password, ...forged }],
  ["GET", "raw.example/private", forged],
];
/** The port of the TCP router, which gets the requests for raw.example. */
const RAW_PORT = 2280;
const RESPONSE_HEADERS = [
  "location", "content-encoding", "x-frame-options", "x-content-type-options", "referrer-policy", "x-robots-tag", "x-entry",
  "x-powered-by", "strict-transport-security", "access-control-allow-origin", "access-control-allow-credentials",
];
const REQUEST_HEADERS = ["host", "remote-user", "x-internal", "x-secret", "x-tier", "x-forwarded-prefix", "x-forwarded-host"];

const pick = (headers, names) => Object.fromEntries(names.map((name) => [name, headers[name]]));

/** What a client and the site can observe, without the texts of the proxy's own responses. */
async function send(host, port, [method, url, headers = {}, length = 0]) {
  const [site, ...path] = url.split("/");
  const all = { host: site, ...headers, ...(length && { "content-length": length }) };
  const sent = request({ host, port, method, path: `/${path.join("/")}`, headers: all, agent: false });
  const [response] = await once(sent.end("x".repeat(length)), "response");
  let body = Buffer.concat(await response.toArray());
  if (response.headers["content-encoding"] === "gzip") body = gunzipSync(body);
  const cookies = response.headers["set-cookie"]?.map((cookie) => cookie.split("=")[0]);
  const seen = { status: response.statusCode, cookies, ...pick(response.headers, RESPONSE_HEADERS) };
  if (method === "OPTIONS") {
    // Traefik responds to a preflight with 200, and the built-in proxy with 204.
    return { ...seen, status: seen.status < 300, methods: response.headers["access-control-allow-methods"] };
  }
  if (seen.status === 200) {
    const { headers: received, version, ...rest } = JSON.parse(body);
    return { ...seen, ...rest, received: pick(received, REQUEST_HEADERS) };
  }
  if (seen.status === 403) return { ...seen, text: body.toString() };
  // Whether an error of a proxy has the route's headers depends on the order of the middlewares.
  return seen.status >= 400 ? { status: seen.status, waits: "retry-after" in response.headers } : seen;
}

async function freePort() {
  const server = createServer().listen(0, "127.0.0.1");
  await once(server, "listening");
  const { port } = server.address();
  await once(server.close(), "close");
  return port;
}

function mockDocker(labels) {
  const networks = { Networks: { default: { IPAddress: "127.0.0.1" } } };
  const container = { Id: "web", Name: "/web", State: { Running: true, Status: "running" }, Config: { Labels: labels }, NetworkSettings: networks };
  const responses = { "/version": { Version: "28.0.0", ApiVersion: "1.48" }, "/containers/json": [{ Id: "web" }], "/containers/web/json": container };
  return createServer((request, response) => {
    const path = request.url.replace(/^\/v[\d.]+/, "").split("?")[0];
    response.writeHead(200, { "api-version": "1.48", "content-type": "application/json" });
    if (path === "/events") response.flushHeaders();
    else response.end(JSON.stringify(responses[path] ?? {}));
  });
}

const [sitePort, traefikPort, rawPort] = [await freePort(), await freePort(), await freePort()];
const socket = resolve("mock.sock");
const onLoopback = (text) =>
  text
    .replaceAll("//web:", "//127.0.0.1:")
    .replaceAll("8080", sitePort)
    .replace("':80'", `'127.0.0.1:${traefikPort}'`)
    .replace(`':${RAW_PORT}'`, `'127.0.0.1:${rawPort}'`)
    .replace("/var/run/docker.sock", socket);
const { web, proxy } = JSON.parse(readFileSync(config)).services;
mockDocker(JSON.parse(onLoopback(JSON.stringify(web.labels).replaceAll("$$", "$")))).listen(socket);
const dynamic = readdirSync("dynamic", { recursive: true }).filter((name) => name.includes("."));
for (const path of ["traefik.yml", "users", ...dynamic.map((name) => `dynamic/${name}`)]) {
  mkdirSync(dirname(`copy/${path}`), { recursive: true });
  writeFileSync(`copy/${path}`, onLoopback(readFileSync(path, "utf8")));
}
const children = [
  spawn(process.execPath, [new URL("site.mjs", import.meta.url).pathname], { env: { PORT: sitePort }, stdio: "inherit" }),
  spawn(program, ["--configfile=traefik.yml"], { cwd: "copy", env: proxy.environment, stdio: ["ignore", 2, 2] }),
];
process.on("exit", () => children.forEach((child) => child.kill("SIGKILL")));

const deadline = Date.now() + 60_000;
while ((await send("127.0.0.1", traefikPort, ["GET", "same.example/"]).catch(() => ({}))).status !== 200) {
  assert(Date.now() < deadline, "Traefik does not serve the site");
  await sleep(100);
}
let differences = 0;
for (const sent of REQUESTS) {
  const isRaw = sent[1].startsWith("raw.");
  const expected = await send("127.0.0.1", isRaw ? rawPort : traefikPort, sent);
  const actual = await send(node, isRaw ? RAW_PORT : 80, sent);
  console.log(expected.status, sent[0], sent[1]);
  try {
    assert.deepStrictEqual(actual, expected);
  } catch (error) {
    console.log(error.message);
    differences += 1;
  }
}
process.exit(differences === 0 ? 0 : 1);
